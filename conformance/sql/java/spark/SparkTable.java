// SPDX-License-Identifier: Apache-2.0
// A Spark job for tables.py: prints a table's rows as JSON, once from its folder and once through the REST catalog.
// The arguments are the folder, the catalog's address, a token and the table's name.

import org.apache.spark.sql.SparkSession;

public final class SparkTable {
    public static void main(String[] arguments) {
        SparkSession spark = SparkSession.builder()
            .master("local[1]")
            .config("spark.ui.enabled", false)
            .config("spark.driver.host", "127.0.0.1")
            .config("spark.sql.catalog.lake", "org.apache.iceberg.spark.SparkCatalog")
            .config("spark.sql.catalog.lake.type", "rest")
            .config("spark.sql.catalog.lake.uri", arguments[1])
            .config("spark.sql.catalog.lake.token", arguments[2])
            // The default catalog of folders would need Hive.
            .config("spark.sql.catalog.default_iceberg", "org.apache.iceberg.spark.SparkCatalog")
            .config("spark.sql.catalog.default_iceberg.type", "hadoop")
            .config("spark.sql.catalog.default_iceberg.warehouse", "warehouse")
            .getOrCreate();
        for (String row : spark.read().format("iceberg").load(arguments[0]).toJSON().collectAsList()) {
            System.out.println("folder " + row);
        }
        for (String row : spark.table("lake.default." + arguments[3]).toJSON().collectAsList()) {
            System.out.println("catalog " + row);
        }
        spark.stop();
    }
}
