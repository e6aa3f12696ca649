// SPDX-License-Identifier: Apache-2.0
// Runs a script of Flink's SQL in this JVM, without a cluster. A semicolon at the end of a line ends a statement.
// A statement that starts a job waits for the job's end, so a job without an end must be the last statement.

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.table.api.TableEnvironment;

public final class FlinkSql {
    /** Only Flink's own SQL client knows this statement. */
    private static final Pattern SET = Pattern.compile("SET '([^']+)' = '([^']*)'");

    /** The argument is the script's path. The process ends with 1 at the first statement that fails. */
    public static void main(String[] arguments) throws Exception {
        System.setProperty("org.slf4j.simpleLogger.defaultLogLevel", "warn");
        Configuration settings = new Configuration();
        settings.setString("rest.bind-address", "127.0.0.1");
        settings.setString("jobmanager.bind-host", "127.0.0.1");
        settings.setString("table.local-time-zone", "UTC");
        settings.setString("parallelism.default", "1");
        // With checkpoints, Flink would restart a broken job forever.
        settings.setString("restart-strategy.type", "none");
        TableEnvironment flink = TableEnvironment.create(settings);
        for (String statement : Files.readString(Path.of(arguments[0])).split(";\\s*(\\n|$)")) {
            Matcher set = SET.matcher(statement.strip());
            try {
                if (set.matches()) {
                    flink.getConfig().set(set.group(1), set.group(2));
                } else if (!statement.isBlank()) {
                    flink.executeSql(statement).await();
                }
            } catch (Exception failure) {
                failure.printStackTrace();
                System.err.println("This statement failed: " + statement.strip());
                System.exit(1);
            }
        }
        System.exit(0);
    }
}
