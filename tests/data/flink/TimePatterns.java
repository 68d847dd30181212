import java.io.PrintStream;
import java.text.SimpleDateFormat;
import java.time.Instant;
import java.time.LocalDate;
import java.time.LocalDateTime;
import java.time.ZoneId;
import java.time.ZoneOffset;
import java.time.ZonedDateTime;
import java.time.format.DateTimeFormatter;
import java.time.zone.ZoneOffsetTransition;
import java.util.Date;
import java.util.List;
import java.util.Locale;
import java.util.Random;
import java.util.TimeZone;
import java.util.function.Supplier;
import org.apache.flink.table.data.TimestampData;
import org.apache.flink.table.utils.DateTimeUtils;

/**
 * Records the results of Flink's date and time functions for random patterns, times and zones. It calls the methods that
 * Flink's generated code calls, so that a failing pattern does not end a job.
 *
 * <pre>java -cp "$FLINK_HOME/lib/*" tests/data/flink/TimePatterns.java SEED ROUNDS > worker/columns/src/expr/tests/time_patterns.tsv</pre>
 *
 * The committed file has seed 1 and 200 rounds. A line has: function, zone, argument, pattern, result, source. The source is
 * `flink`; `java` where Flink fails on a zone letter or ignores it, and the result is that of java.time; or `damaged` for Flink's
 * result on a string that was changed after formatting.
 */
public class TimePatterns {
    /** Zones whose abbreviations are the same in Java and in the time zone database. */
    static final List<String> ABBREVIATED = List.of("UTC", "Europe/Berlin", "America/New_York", "Europe/London", "GMT+05:30");
    static final List<String> OTHER_ZONES = List.of(
            "Asia/Kolkata", "Asia/Kathmandu", "Australia/Lord_Howe", "America/St_Johns", "Pacific/Chatham", "America/Sao_Paulo",
            "Pacific/Kiritimati", "GMT-03:00");
    static final String LETTERS = "GuyYQqMLwWdDFgEecaBHkKhmsSnANXxZOzvVb";
    static final PrintStream OUT = System.out;
    static Random random;

    static <T> T pick(List<T> all) {
        return all.get(random.nextInt(all.size()));
    }

    static String pick(String... all) {
        return pick(List.of(all));
    }

    /** A time near a transition of the zone, near a new year, or anywhere, in a zone in which the pattern can be compared. */
    static ZonedDateTime time(String pattern) {
        ZoneId zone = ZoneId.of(pick(pattern.contains("z") || random.nextInt(3) == 0 ? ABBREVIATED : OTHER_ZONES));
        // SimpleDateFormat chooses the century of a two-digit year by the clock, and its zones have other rules after 2037.
        int year = 1996 + random.nextInt(pattern.contains("yyy") && !pattern.contains("z") && random.nextInt(8) == 0 ? 300 : 40);
        Instant start = LocalDate.of(year, 1, 1).atStartOfDay(zone).toInstant();
        Instant any = start.plusSeconds(random.nextInt(365 * 86400));
        ZoneOffsetTransition transition = zone.getRules().nextTransition(any);
        Instant at = switch (random.nextInt(3)) {
            case 0 -> start.plusSeconds(random.nextInt(12 * 86400) - 6 * 86400);
            case 1 -> transition == null ? any : transition.getInstant().plusSeconds(random.nextInt(7200) - 3600);
            default -> any;
        };
        return at.plusNanos(random.nextInt(1_000_000_000) / pick(List.of(1, 20, 1000))).atZone(zone);
    }

    /** Prints one case. A call that fails in Flink is left out. */
    static void record(String function, Object zone, Object argument, String pattern, Supplier<Object> call, String source) {
        Object result;
        try {
            result = call.get();
        } catch (RuntimeException failure) {
            return;
        }
        String shown = result == null ? "NULL" : result.toString();
        OUT.println(String.join("\t", function, zone.toString(), argument.toString(), pattern, shown, source));
    }

    static void format(String pattern) {
        ZonedDateTime time = time(pattern);
        ZoneId id = time.getZone();
        TimeZone zone = TimeZone.getTimeZone(id);
        TimestampData instant = TimestampData.fromInstant(time.toInstant());
        if (hasZone(pattern)) {
            record("DATE_FORMAT", id, time.toInstant(), pattern, () -> time.format(DateTimeFormatter.ofPattern(pattern)), "java");
        } else {
            record("DATE_FORMAT", id, time.toInstant(), pattern, () -> DateTimeUtils.formatTimestamp(instant, pattern, zone), "flink");
        }
        // EdgeFlow reads `uuuu` as the year here too.
        if (!pattern.contains("uuuu")) {
            long seconds = time.toEpochSecond();
            record("FROM_UNIXTIME", id, seconds, pattern, () -> DateTimeUtils.formatUnixTimestamp(seconds, pattern, zone), "flink");
            String text = local(time.toLocalDateTime());
            record("DATE_FORMAT_STRING", "UTC", text, pattern, () -> DateTimeUtils.formatTimestampString(text, pattern), "flink");
        }
    }

    static String local(LocalDateTime time) {
        return time.format(DateTimeFormatter.ofPattern("yyyy-MM-dd HH:mm:ss"));
    }

    /** A pattern with a whole date, perhaps a time and perhaps a zone. `modern` adds what only DateTimeFormatter has. */
    static String parsed(boolean modern) {
        String year = modern ? pick("yyyy", "uuuu", "yy", "y", "u") : pick("yyyy", "yyyy", "yy", "y");
        String month = pick("MM", "M", "MMM", "MMMM", "LL"), day = modern ? pick("dd", "d", "ppd") : pick("dd", "d");
        String dash = pick("-", "/", ".", " ");
        String date = pick(
                year + dash + month + dash + day, day + dash + month + dash + year, month + " " + day + ", " + year, "yyyyMMdd",
                "yyMMdd", "ddMMMyyyy", year + dash + pick("D", "DDD"), "G yyyy-MM-dd");
        date = pick("", "", "", "EEE, ", "EEEE ", modern ? pick("e ", "QQQ ", "Q ") : "u ") + date;
        String fraction = modern ? pick("S".repeat(1 + random.nextInt(9)), "SSS", "n") : "SSS";
        String clock = pick(
                "HH:mm:ss", "H:m:s", "HHmmss", "HH:mm", "kk:mm", "hh:mm:ss a", "a K.mm", "HH 'o''clock'", "HH:mm:ss." + fraction,
                "HH:mm:ss," + fraction, modern ? pick("HH:mm[:ss[.SSS]]", "Hmm") : "HHmmssSSS");
        String zone = modern
                ? pick("X", "XX", "XXX", "XXXX", "XXXXX", "x", "xx", "xxx", "Z", "ZZZZ", "ZZZZZ", "O", "z", "VV", "XXX'['VV']'")
                : pick("X", "XX", "XXX", "Z", "ZZZZZ", "z");
        zone = (zone.startsWith("X") ? pick("", " ") : " ") + zone;
        return random.nextInt(8) == 0 ? date : date + pick(" ", "'T'", ":") + clock + (random.nextBoolean() ? zone : "");
    }

    /** Changes a digit, removes one, or appends something. */
    static String damaged(String text) {
        int at = random.nextInt(text.length());
        if (!Character.isDigit(text.charAt(at))) {
            return text + pick(" ", "x", ".5", " 1");
        }
        return text.substring(0, at) + (random.nextInt(4) == 0 ? "" : random.nextInt(10)) + text.substring(at + 1);
    }

    static boolean hasZone(String pattern) {
        return pattern.matches(".*[XxZOzV].*");
    }

    static void parseWithDateTimeFormatter() {
        String pattern = parsed(true);
        ZonedDateTime time = time(pattern);
        String whole = time.format(DateTimeFormatter.ofPattern(pattern));
        String text = !hasZone(pattern) && random.nextInt(3) == 0 ? damaged(whole) : whole;
        String source = text.equals(whole) ? "flink" : "damaged";
        Supplier<Object> local = () -> {
            TimestampData found = DateTimeUtils.parseTimestampData(text, pattern);
            return found == null ? null : found.toInstant();
        };
        record("TO_TIMESTAMP", "UTC", text, pattern, local, source);
        // The zone argument is the time's own zone, or any other if the string names its zone by an offset or a region.
        ZoneId zone = hasZone(pattern) && !pattern.contains("z") ? ZoneId.of(pick(OTHER_ZONES)) : time.getZone();
        Supplier<Object> instant = () -> {
            TimestampData found = DateTimeUtils.parseTimestampData(text, pattern, DateTimeUtils.precisionFromFormat(pattern));
            boolean hasOffset = pattern.matches(".*[XxZOz].*");
            return found == null ? null : found.toLocalDateTime().atZone(hasOffset ? time.getOffset() : time.getZone()).toInstant();
        };
        record("TO_TIMESTAMP_LTZ", zone, text, pattern, instant, hasZone(pattern) ? "java" : source);
    }

    static void parseWithSimpleDateFormat() {
        String pattern = parsed(false);
        ZonedDateTime time = time(pattern);
        SimpleDateFormat format = new SimpleDateFormat(pattern);
        format.setTimeZone(TimeZone.getTimeZone(time.getZone()));
        String whole = format.format(Date.from(time.toInstant()));
        String text = !hasZone(pattern) && random.nextInt(3) == 0 ? damaged(whole) : whole;
        String source = text.equals(whole) ? "flink" : "damaged";
        // Read in another zone than the string was written in, so that some local times fall into a gap.
        ZoneId zone = pattern.contains("z") || random.nextBoolean() ? time.getZone() : ZoneId.of(pick(ABBREVIATED));
        long seconds = DateTimeUtils.unixTimestamp(text, pattern, TimeZone.getTimeZone(zone));
        // Leave out a damaged year before 1970, where Java's old calendar and its rounding differ, or far in the future.
        if (seconds != Long.MIN_VALUE && (seconds < 0 || seconds > 2_400_000_000L) && source.equals("damaged")) {
            return;
        }
        record("UNIX_TIMESTAMP", zone, text, pattern, () -> seconds == Long.MIN_VALUE ? null : seconds, source);
        if (seconds != Long.MIN_VALUE && !pattern.contains("z")) {
            record("TO_DATE", "UTC", text, pattern, () -> LocalDate.ofEpochDay(DateTimeUtils.parseDate(text, pattern)), source);
        }
    }

    /** Local times around transitions, also skipped and repeated ones, in the functions that convert them to instants. */
    static void convert() {
        ZonedDateTime time = time("");
        ZoneId zone = time.getZone();
        LocalDateTime local = time.toLocalDateTime().withNano(0).plusMinutes(30 * (random.nextInt(5) - 2));
        String text = local(local), to = pick(OTHER_ZONES), pattern = "yyyy-MM-dd HH:mm:ss";
        record("CONVERT_TZ", zone, text, to, () -> DateTimeUtils.convertTz(text, zone.getId(), to), "flink");
        record("UNIX_TIMESTAMP", zone, text, pattern, () -> DateTimeUtils.unixTimestamp(text, TimeZone.getTimeZone(zone)), "flink");
        record("TO_TIMESTAMP_LTZ", zone, text, pattern, () -> local.atZone(zone).toInstant(), "java");
    }

    public static void main(String[] args) {
        Locale.setDefault(Locale.US);
        TimeZone.setDefault(TimeZone.getTimeZone(ZoneOffset.UTC));
        random = new Random(Long.parseLong(args[0]));
        for (char letter : LETTERS.toCharArray()) {
            for (int count = 1; count <= (letter == 'S' ? 9 : 5); count++) {
                format(String.valueOf(letter).repeat(count));
            }
        }
        for (int round = Integer.parseInt(args[1]); round > 0; round--) {
            StringBuilder pattern = new StringBuilder();
            for (int fields = 1 + random.nextInt(4); fields > 0; fields--) {
                String letters = String.valueOf(LETTERS.charAt(random.nextInt(LETTERS.length()))).repeat(pick(List.of(1, 1, 2, 2, 3, 4)));
                pattern.append(pick(letters, letters, letters, "[" + letters + "]", "pppppp" + letters));
                pattern.append(pick(" ", "-", ":", "'T'", "''", "."));
            }
            format(pattern.toString());
            parseWithDateTimeFormatter();
            parseWithSimpleDateFormat();
            convert();
        }
        OUT.flush();
    }
}
