package edgeflow.bench;

import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.Locale;
import org.apache.flink.table.data.TimestampData;
import org.apache.flink.table.data.columnar.ColumnarRowData;
import org.apache.flink.table.data.columnar.vector.BytesColumnVector;
import org.apache.flink.table.data.columnar.vector.BytesColumnVector.Bytes;
import org.apache.flink.table.data.columnar.vector.ColumnVector;
import org.apache.flink.table.data.columnar.vector.IntColumnVector;
import org.apache.flink.table.data.columnar.vector.LongColumnVector;
import org.apache.flink.table.data.columnar.vector.RowColumnVector;
import org.apache.flink.table.data.columnar.vector.TimestampColumnVector;
import org.apache.flink.table.data.columnar.vector.VectorizedColumnBatch;

/**
 * The events of worker/connectors/src/nexmark.rs with its default seed and base time, value for value. A field is computed when
 * it is read, so Flink, like EdgeFlow, does not pay for unused columns.
 */
final class NexmarkModel {
    /** The hash of seed 0. */
    private static final long SEED = 0x1f07d181eeb0fbd3L;
    private static final long BASE_TIME_MS = 1_767_225_600_000L;
    private static final int FIRST_ID = 1000;
    private static final int CHANNELS = 10_000;
    private static final String[] HOT_CHANNELS = {"Google", "Facebook", "Baidu", "Apple"};
    private static final String[] STATES = {"AZ", "CA", "ID", "OR", "WA", "WY"};
    private static final String[] CITIES = {
        "Phoenix", "Tucson", "Mesa", "Los Angeles", "San Francisco", "Fresno", "Boise", "Nampa", "Twin Falls",
        "Portland", "Bend", "Eugene", "Seattle", "Redmond", "Spokane", "Cheyenne", "Casper", "Laramie"
    };
    private static final String[] FIRST = "Ada Bela Chen Dora Emil Fatima Goro Hana Ivo Jana Kofi Lena".split(" ");
    private static final String[] LAST = "Abara Brandt Castro Dvorak Eklund Fischer Gupta Haas Ito Jensen".split(" ");

    private final long rate;
    private final byte[] words = new byte[64 << 10];
    private final double[] prices = new double[1025];
    private final Bytes[] channels = new Bytes[CHANNELS + HOT_CHANNELS.length];
    private final Bytes[] urls = new Bytes[channels.length];

    private interface NotNull extends ColumnVector {
        @Override
        default boolean isNullAt(int event) {
            return false;
        }
    }

    private interface Ints extends NotNull, IntColumnVector {}

    private interface Longs extends NotNull, LongColumnVector {}

    private interface Strings extends NotNull, BytesColumnVector {}

    private interface Times extends NotNull, TimestampColumnVector {}

    private record Nested(int kind, ColumnarRowData row) implements RowColumnVector {
        @Override
        public boolean isNullAt(int event) {
            return kindOf(event) != kind;
        }

        @Override
        public ColumnarRowData getRow(int event) {
            row.setRowId(event);
            return row;
        }
    }

    NexmarkModel(long rate) {
        this.rate = rate;
        for (int i = 0; i < words.length; i++) {
            words[i] = (byte) "abcdefghijklmnopqrstuvwxyz ".charAt(below(random(SEED ^ 1, i), 27));
        }
        Arrays.setAll(prices, i -> Math.pow(10, 6.0 * i / 1024) * 100);
        Arrays.setAll(channels, i -> encode(i < CHANNELS ? "channel-" + i : HOT_CHANNELS[i - CHANNELS]));
        Arrays.setAll(urls, i -> encode(url(i)));
    }

    /** Returns a row whose row id is the number of the event. */
    ColumnarRowData createRow() {
        Times dateTime = (event, precision) -> time(event, 0);
        long lifeMs = Math.max(10_000_000 / 3 / rate, 1);

        ColumnarRowData person = rowOf(
                (Longs) event -> event / 50 + FIRST_ID,
                (Strings) event -> encode(name(event, " ")),
                (Strings) event -> encode(name(event, ".").toLowerCase(Locale.ROOT) + (event / 50 + FIRST_ID) + "@mail.example"),
                (Strings) event -> encode(creditCard(draw(16, event))),
                (Strings) event -> encode(CITIES[3 * below(draw(17, event), 6) + below(Long.rotateLeft(draw(17, event), 32), 3)]),
                (Strings) event -> encode(STATES[below(draw(17, event), 6)]),
                dateTime,
                (Strings) event -> cut(draw(18, event), 20, 60));
        ColumnarRowData auction = rowOf(
                (Longs) event -> newestAuction(event) + FIRST_ID,
                (Strings) event -> cut(draw(7, event), 6, 14),
                (Strings) event -> cut(draw(8, event), 20, 60),
                (Longs) event -> price(draw(9, event)),
                (Longs) event -> price(draw(9, event)) + price(draw(10, event)),
                dateTime,
                (Times) (event, precision) -> time(event, 1 + below(draw(11, event), lifeMs)),
                (Longs) event -> personNear(draw(12, event), event, 0),
                (Longs) event -> 10 + below(draw(13, event), 5),
                (Strings) event -> cut(draw(14, event), 20, 80));
        ColumnarRowData bid = rowOf(
                (Longs) event -> bidAuction(draw(2, event), event),
                (Longs) event -> personNear(draw(3, event), event, 1),
                (Longs) event -> price(draw(4, event)),
                (Strings) event -> channels[channel(draw(5, event))],
                (Strings) event -> urls[channel(draw(5, event))],
                dateTime,
                (Strings) event -> cut(draw(6, event), 8, 33));

        return rowOf((Ints) NexmarkModel::kindOf, new Nested(0, person), new Nested(1, auction), new Nested(2, bid));
    }

    private static ColumnarRowData rowOf(ColumnVector... columns) {
        return new ColumnarRowData(new VectorizedColumnBatch(columns));
    }

    private static int kindOf(int event) {
        return event % 50 == 0 ? 0 : event % 50 <= 3 ? 1 : 2;
    }

    private TimestampData time(int event, long delayMs) {
        return TimestampData.fromEpochMillis(BASE_TIME_MS + event * 1000L / rate + delayMs);
    }

    private long price(long bits) {
        double position = (bits >>> 11) * 0x1p-53 * 1024;
        int entry = (int) position;
        return (long) (prices[entry] + (prices[entry + 1] - prices[entry]) * (position - entry) + 0.5);
    }

    private Bytes cut(long bits, int least, int spread) {
        int start = below(bits, words.length - 128);
        int end = start + least + (int) (bits & 0xffff) % spread;
        while (start < end && words[start] == ' ') {
            start++;
        }
        while (start < end && words[end - 1] == ' ') {
            end--;
        }
        return start == end ? encode("x") : new Bytes(words, start, end - start);
    }

    private static int newestAuction(int event) {
        return Math.max(event / 50 * 3 + Math.min(event % 50, 3) - 1, 0);
    }

    private static long bidAuction(long bits, int event) {
        int newest = newestAuction(event);
        int low = Math.max(newest - 100, 0);
        return FIRST_ID + ((bits & 1) == 1 ? newest / 100 * 100 : low + below(bits, newest - low + 11));
    }

    private static long personNear(long bits, int event, int hot) {
        int newest = event / 50;
        int active = Math.min(newest + 1, 1000);
        return FIRST_ID + ((bits & 3) > 0 ? newest / 100 * 100 + hot : newest + 1 - active + below(bits, active + 10));
    }

    private static String name(int event, String separator) {
        long bits = draw(15, event);
        return FIRST[below(bits, FIRST.length)] + separator + LAST[below(Long.rotateLeft(bits, 32), LAST.length)];
    }

    private static String creditCard(long bits) {
        String[] groups = new String[4];
        Arrays.setAll(groups, i -> Integer.toString(10_000 + below(Long.rotateLeft(bits, 16 * i), 10_000)).substring(1));
        return String.join(" ", groups);
    }

    private static int channel(long bits) {
        return (bits & 1) == 1 ? CHANNELS + (int) (bits >>> 1 & 3) : below(bits, CHANNELS);
    }

    private static String url(int channel) {
        long bits = random(0x75726c, channel);
        StringBuilder url = new StringBuilder("https://auction.example");
        for (int i = 0; i < 9; i++) {
            url.append(i % 3 == 0 ? "/" : "").append((char) ('a' + below(random(bits, i), 26)));
        }
        boolean hasId = channel < CHANNELS && channel % 10 != 7;
        return url + "/item.htm?query=1" + (hasId ? "&channel_id=" + (channel * 7919 + 13) : "");
    }

    private static Bytes encode(String value) {
        return new Bytes(value.getBytes(StandardCharsets.US_ASCII), 0, value.length());
    }

    private static long draw(long choice, int event) {
        return random(SEED ^ (choice << 8), event);
    }

    /** SplitMix64. */
    private static long random(long column, long row) {
        long bits = column + (row + 1) * 0x9e3779b97f4a7c15L;
        bits = (bits ^ (bits >>> 30)) * 0xbf58476d1ce4e5b9L;
        bits = (bits ^ (bits >>> 27)) * 0x94d049bb133111ebL;
        return bits ^ (bits >>> 31);
    }

    /** Maps 64 unsigned bits uniformly to 0 until n. */
    private static int below(long bits, long n) {
        return (int) (Math.multiplyHigh(bits, n) + (bits >> 63 & n));
    }
}
