import java.sql.*;
import java.time.*;
import java.util.UUID;

/** Uses pgjdbc's generated keys, updatable results and metadata. */
public class JdbcClient {
    public static void main(String[] args) throws SQLException {
        var env = System.getenv();
        var url = "jdbc:postgresql://" + env.get("PGHOST") + ":" + env.get("PGPORT") + "/" + env.get("PGDATABASE");
        try (var connection = DriverManager.getConnection(url, env.get("PGUSER"), "")) {
            connection.setAutoCommit(false);
            var statement = connection.createStatement(ResultSet.TYPE_SCROLL_INSENSITIVE, ResultSet.CONCUR_UPDATABLE);
            statement.execute("CREATE TABLE sites (id serial PRIMARY KEY, code text UNIQUE)");
            statement.execute("CREATE TABLE visits (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,"
                + " site int REFERENCES sites ON DELETE CASCADE, at timestamp, token uuid, doors int[])");
            statement.executeUpdate("INSERT INTO sites (code) VALUES ('a')", Statement.RETURN_GENERATED_KEYS);
            print(statement.getGeneratedKeys(), 2);

            var insert = connection.prepareStatement(
                "INSERT INTO visits (site, at, token, doors) VALUES (1, ?, ?, ?)", new String[] {"id"});
            for (int i = 0; i < 8; i++) {
                insert.setObject(1, LocalDateTime.of(2026, 1, 1, 23, 59, i, 999_999_000));
                insert.setObject(2, new UUID(1, i));
                insert.setObject(3, new int[] {i, 2});
                insert.addBatch();
            }
            insert.executeBatch();
            print(insert.getGeneratedKeys(), 1);
            connection.commit();

            var sites = statement.executeQuery("SELECT id, code FROM sites");
            sites.next();
            sites.updateString("code", "b");
            sites.updateRow();
            sites.moveToInsertRow();
            sites.updateString("code", "c");
            sites.insertRow();
            connection.commit();
            print(statement.executeQuery("SELECT * FROM sites ORDER BY id"), 2);
            var visits = statement.executeQuery("SELECT * FROM visits ORDER BY id");
            visits.next();
            System.out.println(visits.getObject("at", LocalDateTime.class));
            System.out.println(visits.getMetaData().isAutoIncrement(1));
            print(visits, 5);

            var call = connection.prepareCall("{? = call upper(?)}");
            call.registerOutParameter(1, Types.VARCHAR);
            call.setString(2, "a");
            call.execute();
            System.out.println(call.getString(1));

            var metadata = connection.getMetaData();
            print(metadata.getTables(null, "public", "%", null), 5);
            print(metadata.getColumns(null, "public", "visits", "%"), 24);
            print(metadata.getPrimaryKeys(null, "public", "visits"), 6);
            print(metadata.getImportedKeys(null, "public", "visits"), 14);
            print(metadata.getIndexInfo(null, "public", "sites", false, true), 10);
        }
    }

    private static void print(ResultSet rows, int columns) throws SQLException {
        while (rows.next()) {
            for (int column = 1; column <= columns; column++) {
                System.out.print(rows.getString(column) + (column == columns ? "\n" : "|"));
            }
        }
    }
}
