import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.PreparedStatement;
import java.sql.SQLException;
import java.sql.Timestamp;
import java.util.ArrayList;
import java.util.List;

/** Writes and reads through `marigraph proxy` on one pgjdbc connection while the primary is killed: java ProxyClient.java PORT. */
class ProxyClient {
    static final long START_MS = 1_700_000_000_000L;
    static final String READ =
        "SELECT name, current_setting('my.mark'), (SELECT count(*) FROM pgjdbc WHERE v = ?) FROM postgres.site";

    public static void main(String[] arguments) throws Exception {
        var url = "jdbc:postgresql://127.0.0.1:" + arguments[0] + "/postgres?user=root&prepareThreshold=1";
        var connection = DriverManager.getConnection(url);
        connection.createStatement().execute("USE d");
        connection.createStatement().execute("SET my.mark = 'kept'");
        var insert = connection.prepareStatement("INSERT INTO pgjdbc VALUES (?, ?)");
        var read = connection.prepareStatement(READ);
        var acknowledged = new ArrayList<Integer>();
        int errors = 0;
        for (int turn = 0, turnsOnSecondary = 0; turnsOnSecondary < 12; turn++) {
            try {
                acknowledged.addAll(write(connection, insert, turn));
            } catch (SQLException error) {
                if (!List.of("40001", "40003").contains(error.getSQLState()) || ++errors > 1) throw error;
                if (!connection.getAutoCommit()) connection.rollback();
            }
            // Reads never fail, and see the last acknowledged row.
            connection.setAutoCommit(true);
            read.setInt(1, acknowledged.get(acknowledged.size() - 1));
            try (var row = read.executeQuery()) {
                if (!row.next() || !row.getString(2).equals("kept") || row.getInt(3) != 1) throw new AssertionError("turn " + turn);
                if (row.getString(1).equals("secondary")) turnsOnSecondary++;
            }
            if (turn == 12) System.out.println("started");
        }
        System.out.println(String.join(" ", acknowledged.stream().map(String::valueOf).toList()));
    }

    /** Writes a batch, in a transaction block every other turn, and returns the values of its rows. */
    static List<Integer> write(Connection connection, PreparedStatement insert, int turn) throws SQLException {
        var values = List.of(3 * turn, 3 * turn + 1, 3 * turn + 2);
        connection.setAutoCommit(turn % 2 == 0);
        for (int value : values) {
            insert.setTimestamp(1, new Timestamp(START_MS + value));
            insert.setInt(2, value);
            insert.addBatch();
        }
        insert.executeBatch();
        if (!connection.getAutoCommit()) connection.commit();
        return values;
    }
}
