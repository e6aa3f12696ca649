// SPDX-License-Identifier: Apache-2.0
// A Spark job for exactly_once.py: prints the committed values of a topic. The arguments are the address and the topic.

import org.apache.spark.sql.Row;
import org.apache.spark.sql.SparkSession;

public final class SparkRead {
    public static void main(String[] arguments) {
        SparkSession spark = SparkSession.builder()
            .master("local[2]")
            .config("spark.ui.enabled", false)
            .config("spark.driver.host", "127.0.0.1")
            .getOrCreate();
        var records = spark.read()
            .format("kafka")
            .option("kafka.bootstrap.servers", arguments[0])
            .option("kafka.isolation.level", "read_committed")
            .option("subscribe", arguments[1])
            .load();
        for (Row row : records.selectExpr("CAST(value AS STRING)").collectAsList()) {
            System.out.println(row.getString(0));
        }
        spark.stop();
    }
}
