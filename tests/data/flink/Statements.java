import java.util.Scanner;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.table.api.EnvironmentSettings;
import org.apache.flink.table.api.TableEnvironment;

/** Runs each line of standard input as a statement, in one session, and answers each with a line: "done", or why not. */
public class Statements {
    public static void main(String[] args) {
        Configuration options = new Configuration();
        options.setString("execution.target", "local");
        options.setString("parallelism.default", "1");
        options.setString("restart-strategy.type", "none");
        TableEnvironment session =
                TableEnvironment.create(EnvironmentSettings.newInstance().inBatchMode().withConfiguration(options).build());
        Scanner lines = new Scanner(System.in, "UTF-8");
        while (lines.hasNextLine()) {
            String statement = lines.nextLine();
            String answer = "done";
            try {
                if (statement.startsWith("SET ")) {
                    String[] parts = statement.split("'");
                    session.getConfig().set(parts[1], parts[3]);
                } else {
                    session.executeSql(statement).await();
                }
            } catch (Throwable error) {
                Throwable cause = error;
                while (cause.getCause() != null) {
                    cause = cause.getCause();
                }
                answer = (cause.getClass().getSimpleName() + ": " + cause.getMessage()).replace('\n', ' ');
            }
            System.out.println("answer: " + answer);
        }
        System.exit(0);
    }
}
