package edgeflow.bench;

import com.sun.management.OperatingSystemMXBean;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.lang.management.ManagementFactory;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import org.apache.flink.api.common.JobStatus;
import org.apache.flink.configuration.CheckpointingOptions;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.configuration.GlobalConfiguration;
import org.apache.flink.core.execution.JobClient;
import org.apache.flink.core.fs.FileSystem;
import org.apache.flink.table.api.EnvironmentSettings;
import org.apache.flink.table.api.TableEnvironment;
import org.apache.flink.util.ExceptionUtils;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.common.TopicPartition;

/**
 * Runs a file of SQL in a Flink cluster within this process until its bounded source ends, and prints what that took: from
 * the moment the job is RUNNING, and over the whole life of the process (total_...).
 *
 * <p>Arguments: the folder of config.yaml, the file, and what its variables stand for, as NAME=VALUE. If the file is "-",
 * each line of standard input names a file. Each gets one line of output, which starts with "error=" if its job fails.
 * A tab and a number may follow the name: the job is then cancelled after so many CPU seconds, and reports finished=0.
 */
public final class Main {
    private static final Pattern SET = Pattern.compile("\\s*SET '([^']*)' = '([^']*)'\\s*");

    public static void main(String[] args) throws Exception {
        Path home = Path.of(args[0]);
        Map<String, String> variables = new HashMap<>();
        for (String variable : List.of(args).subList(2, args.length)) {
            String[] parts = variable.split("=", 2);
            variables.put(parts[0], parts[1]);
        }
        Configuration config = GlobalConfiguration.loadConfiguration(home.toString());
        if (!config.contains(CheckpointingOptions.CHECKPOINTS_DIRECTORY)) {
            String checkpoints = Files.createTempDirectory("checkpoints").toUri().toString();
            config.set(CheckpointingOptions.CHECKPOINTS_DIRECTORY, checkpoints);
        }
        FileSystem.initialize(config, null);

        if (!args[1].equals("-")) {
            measure(config, Path.of(args[1]), variables, Double.POSITIVE_INFINITY);
            return;
        }
        BufferedReader files = new BufferedReader(new InputStreamReader(System.in));
        for (String file = files.readLine(); file != null; file = files.readLine()) {
            // A job must not pay for the garbage of the one before it.
            System.gc();
            try {
                String[] fields = file.split("\t");
                double cpuLimit = fields.length > 1 ? Double.parseDouble(fields[1]) : Double.POSITIVE_INFINITY;
                measure(config.clone(), Path.of(fields[0]), variables, cpuLimit);
            } catch (Exception e) {
                Throwable cause = ExceptionUtils.findThrowable(e, t -> t.getCause() == null).orElse(e);
                System.out.println("error=" + cause.toString().replace('\n', ' '));
            }
        }
    }

    private static void measure(Configuration config, Path file, Map<String, String> variables, double cpuLimit)
            throws Exception {
        ChecksumSink.reset();
        String sql = Files.readString(file);
        for (Map.Entry<String, String> variable : variables.entrySet()) {
            sql = sql.replace("${" + variable.getKey() + "}", variable.getValue());
        }
        JobClient job = submit(config, sql);
        awaitRunning(job);
        long begin = System.nanoTime();
        double startup = cpuSeconds();
        CompletableFuture<?> result = job.getJobExecutionResult();
        boolean finished = awaitResult(result, startup + cpuLimit);
        double wall = (System.nanoTime() - begin) / 1e9;
        double total = cpuSeconds();
        if (!finished && !result.isDone()) {
            job.cancel();
            result.exceptionally(cancellation -> null).get();
        }

        double cpu = total - startup;
        long rows = variables.containsKey("IN_TOPIC")
                ? rows(variables.get("BOOTSTRAP"), variables.get("IN_TOPIC"))
                : Long.parseLong(variables.getOrDefault("ROWS", "0"));
        System.out.printf(
                "rows=%d wall_s=%.2f cpu_s=%.2f total_cpu_s=%.2f peak_rss_mb=%d rows_per_cpu_s=%.0f"
                        + " rows_per_total_cpu_s=%.0f finished=%d result_rows=%d checksum=%d%n",
                rows, wall, cpu, total, peakRssMb(), rows / cpu, rows / total,
                finished ? 1 : 0, ChecksumSink.rows, ChecksumSink.sum);
    }

    /** Returns false if the CPU time of the process reaches the deadline first. */
    private static boolean awaitResult(CompletableFuture<?> result, double cpuDeadline) throws Exception {
        while (true) {
            try {
                result.get(200, TimeUnit.MILLISECONDS);
                return true;
            } catch (TimeoutException e) {
                if (cpuSeconds() >= cpuDeadline) {
                    return false;
                }
            }
        }
    }

    /** The job is that of the last statement. */
    private static JobClient submit(Configuration config, String sql) {
        TableEnvironment tables =
                TableEnvironment.create(EnvironmentSettings.newInstance().withConfiguration(config).build());
        JobClient job = null;
        for (String statement : sql.strip().split(";")) {
            Matcher option = SET.matcher(statement);
            if (option.matches()) {
                tables.getConfig().set(option.group(1), option.group(2));
            } else {
                job = tables.executeSql(statement).getJobClient().orElse(null);
            }
        }
        return job;
    }

    private static void awaitRunning(JobClient job) throws Exception {
        JobStatus status = job.getJobStatus().get();
        while (status != JobStatus.RUNNING && !status.isGloballyTerminalState()) {
            Thread.sleep(1);
            status = job.getJobStatus().get();
        }
    }

    /** User and system time of all threads of this process. */
    private static double cpuSeconds() {
        return ((OperatingSystemMXBean) ManagementFactory.getOperatingSystemMXBean()).getProcessCpuTime() / 1e9;
    }

    private static long peakRssMb() throws Exception {
        String status = Files.readString(Path.of("/proc/self/status"));
        String kb = status.replaceAll("(?s).*VmHWM:\\s*(\\d+) kB.*", "$1");
        return Long.parseLong(kb) / 1024;
    }

    /** As many as the topic has offsets: whoever filled it used no transactions. */
    private static long rows(String bootstrap, String topic) throws Exception {
        try (Admin admin = Admin.create(Map.of("bootstrap.servers", bootstrap))) {
            var partitions = admin.describeTopics(List.of(topic)).allTopicNames().get().get(topic).partitions();
            Map<TopicPartition, OffsetSpec> ends = partitions.stream()
                    .collect(Collectors.toMap(p -> new TopicPartition(topic, p.partition()), p -> OffsetSpec.latest()));
            return admin.listOffsets(ends).all().get().values().stream().mapToLong(end -> end.offset()).sum();
        }
    }
}
