import java.io.*;
import java.math.BigDecimal;
import java.net.*;
import java.nio.channels.*;
import java.nio.charset.StandardCharsets;
import java.nio.file.*;
import java.time.*;
import java.time.format.DateTimeFormatter;
import java.util.*;
import java.util.concurrent.Semaphore;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.runtime.minicluster.*;
import org.apache.flink.table.api.*;
import org.apache.flink.table.catalog.Column;
import org.apache.flink.table.types.logical.*;
import org.apache.flink.table.types.logical.utils.LogicalTypeChecks;
import org.apache.flink.types.*;
import org.apache.flink.util.CloseableIterator;

/**
 * Reads the names of folders, runs job.sql in each, writes the rows that its last query leaves to flink.ndjson, and says the name
 * again. The names come from standard input, or from the connections to a Unix socket if its path is given.
 */
public class FinalRows {
    private static URI rest;
    /** Queries that run at the same time. */
    private static final Semaphore ROOM = new Semaphore(3);

    public static void main(String[] args) throws Exception {
        Configuration options = new Configuration();
        options.setString("rest.address", "127.0.0.1");
        options.setString("rest.bind-address", "127.0.0.1");
        options.setString("web.submit.enable", "false");
        MiniCluster cluster = new MiniCluster(new MiniClusterConfiguration.Builder().setConfiguration(options)
            .setNumTaskManagers(1).setNumSlotsPerTaskManager(8).withRandomPorts().build());
        cluster.start();
        rest = cluster.getRestAddress().get();
        if (args.length == 0) {
            serve(System.in, System.out);
            System.exit(0);
        }
        try (ServerSocketChannel server = ServerSocketChannel.open(StandardProtocolFamily.UNIX)) {
            server.bind(UnixDomainSocketAddress.of(args[0]));
            while (true) {
                SocketChannel client = server.accept();
                Thread thread = new Thread(() -> {
                    try (client) {
                        serve(Channels.newInputStream(client), Channels.newOutputStream(client));
                    } catch (IOException e) {
                        System.err.println("a comparison has gone: " + e);
                    }
                });
                thread.start();
            }
        }
    }

    private static void serve(InputStream folders, OutputStream done) throws IOException {
        Scanner in = new Scanner(folders, StandardCharsets.UTF_8);
        while (in.hasNextLine()) {
            Path folder = Paths.get(in.nextLine().trim());
            String out;
            ROOM.acquireUninterruptibly();
            try {
                out = run(folder);
            } catch (Throwable e) {
                StringBuilder text = new StringBuilder("error:");
                for (Throwable t = e; t != null; t = t.getCause()) {
                    text.append(' ').append(t.getClass().getSimpleName()).append(": ").append(t.getMessage());
                }
                out = text.toString().replace('\n', ' ');
            } finally {
                ROOM.release();
            }
            Files.writeString(folder.resolve("flink.ndjson"), out);
            done.write((folder + "\n").getBytes(StandardCharsets.UTF_8));
            done.flush();
        }
    }

    private static String run(Path folder) throws Exception {
        // Without checkpoints: a job with them ends with the next one only.
        Configuration options = new Configuration();
        options.setString("execution.target", "remote");
        options.setString("rest.address", rest.getHost());
        options.setString("rest.port", "" + rest.getPort());
        options.setString("parallelism.default", "1");
        options.setString("table.local-time-zone", "UTC");
        options.setString("restart-strategy.type", "none");
        TableEnvironment env =
            TableEnvironment.create(EnvironmentSettings.newInstance().inStreamingMode().withConfiguration(options).build());
        TableResult result = null;
        String job = Files.readString(folder.resolve("job.sql")).replace("${dir}", folder.toString());
        for (String statement : job.split(";\\s*\n")) {
            statement = statement.trim();
            if (statement.isEmpty() || statement.startsWith("SET 'execution.runtime-mode'")) continue;
            if (statement.startsWith("SET ")) {
                String[] parts = statement.split("'");
                env.getConfig().set(parts[1], parts[3]);
            } else {
                result = env.executeSql(statement);
            }
        }
        List<Column> columns = result.getResolvedSchema().getColumns();
        Changes changes = new Changes(Set.of(Files.readString(folder.resolve("key")).split(",")));
        try (CloseableIterator<Row> rows = result.collect()) {
            while (rows.hasNext()) changes.add(rows.next(), columns);
        }
        return changes.left();
    }

    /** Adds up the changes of a table to the rows that are left. */
    private static class Changes {
        private final Set<String> key;
        private final Map<String, String> newest = new HashMap<>();
        private final Map<String, Integer> rows = new LinkedHashMap<>();
        private boolean takenBack = false;

        Changes(Set<String> key) {
            this.key = key;
        }

        void add(Row row, List<Column> columns) {
            StringBuilder text = new StringBuilder("{");
            StringBuilder id = new StringBuilder();
            for (int i = 0; i < columns.size(); i++) {
                Column column = columns.get(i);
                int from = text.length();
                Json.text(i > 0 ? text.append(',') : text, column.getName());
                Json.value(text.append(':'), row.getField(i), column.getDataType().getLogicalType());
                if (key.contains(column.getName())) id.append(text, from, text.length());
            }
            String now = text.append('}').toString();
            boolean isThere = row.getKind() == RowKind.INSERT || row.getKind() == RowKind.UPDATE_AFTER;
            if (id.length() > 0) {
                // A row that replaces another one by key, which Flink does not take back before.
                String old = isThere ? newest.put(id.toString(), now) : newest.remove(id.toString());
                if (old != null && row.getKind() == RowKind.UPDATE_AFTER && !takenBack) rows.merge(old, -1, Integer::sum);
            }
            takenBack = row.getKind() == RowKind.UPDATE_BEFORE;
            rows.merge(now, isThere ? 1 : -1, Integer::sum);
        }

        /** A row of each line; those that were taken back more often than they came stand in `minus`. */
        String left() {
            StringBuilder out = new StringBuilder();
            rows.forEach((row, count) -> {
                for (int i = 0; i < count; i++) out.append(row).append('\n');
                for (int i = 0; i > count; i--) {
                    Json.text(out.append("{\"minus\":"), row);
                    out.append("}\n");
                }
            });
            return out.toString();
        }
    }

    /** Values as EdgeFlow writes them. */
    private static class Json {
        private static final DateTimeFormatter SECONDS = DateTimeFormatter.ofPattern("yyyy-MM-dd HH:mm:ss");

        static void text(StringBuilder out, String text) {
            out.append('"');
            for (char c : text.toCharArray()) {
                if (c == '"' || c == '\\') out.append('\\').append(c);
                else if (c < 32 || Character.isSurrogate(c)) out.append(String.format("\\u%04x", (int) c));
                else out.append(c);
            }
            out.append('"');
        }

        static String fraction(int nano, LogicalType type) {
            int digits = LogicalTypeChecks.getPrecision(type);
            return digits == 0 ? "" : "." + String.format("%09d", nano).substring(0, digits);
        }

        static void value(StringBuilder out, Object value, LogicalType type) {
            if (value == null || value instanceof Boolean) {
                out.append(value);
            } else if (value instanceof LocalDateTime t) {
                text(out, SECONDS.format(t) + fraction(t.getNano(), type));
            } else if (value instanceof Instant t) {
                text(out, SECONDS.format(t.atOffset(ZoneOffset.UTC)) + fraction(t.getNano(), type) + "Z");
            } else if (value instanceof LocalTime t) {
                text(out, DateTimeFormatter.ISO_LOCAL_TIME.format(t));
            } else if (value instanceof byte[] bytes) {
                text(out, Base64.getEncoder().encodeToString(bytes));
            } else if (value instanceof BigDecimal number) {
                out.append(number.toPlainString());
            } else if (value instanceof Double || value instanceof Float) {
                boolean isFinite = Double.isFinite(((Number) value).doubleValue());
                if (isFinite) out.append(value); else text(out, value.toString());
            } else if (value instanceof Number) {
                out.append(value);
            } else if (value instanceof Object[] items) {
                out.append('[');
                for (int i = 0; i < items.length; i++) {
                    value(i > 0 ? out.append(',') : out, items[i], type.getChildren().get(0));
                }
                out.append(']');
            } else if (value instanceof Map<?, ?> map) {
                fields(out, new TreeMap<>(map), type);
            } else if (value instanceof Row row) {
                List<String> names = LogicalTypeChecks.getFieldNames(type);
                out.append('{');
                for (int i = 0; i < names.size(); i++) {
                    text(i > 0 ? out.append(',') : out, names.get(i));
                    value(out.append(':'), row.getField(i), type.getChildren().get(i));
                }
                out.append('}');
            } else {
                text(out, value.toString());
            }
        }

        /** A map in the order of its keys; a multiset is a map from its values to how often they are there. */
        private static void fields(StringBuilder out, Map<?, ?> map, LogicalType type) {
            LogicalType values = type instanceof MultisetType ? new IntType() : type.getChildren().get(1);
            out.append('{');
            String comma = "";
            for (Map.Entry<?, ?> entry : map.entrySet()) {
                StringBuilder key = new StringBuilder();
                value(key, entry.getKey(), type.getChildren().get(0));
                String quote = key.charAt(0) == '"' ? "" : "\"";
                out.append(comma).append(quote).append(key).append(quote).append(':');
                comma = ",";
                value(out, entry.getValue(), values);
            }
            out.append('}');
        }
    }
}
