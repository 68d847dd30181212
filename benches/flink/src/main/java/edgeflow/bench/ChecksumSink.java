package edgeflow.bench;

import org.apache.flink.streaming.api.functions.sink.legacy.SinkFunction;
import org.apache.flink.table.connector.ChangelogMode;
import org.apache.flink.table.connector.sink.DynamicTableSink;
import org.apache.flink.table.connector.sink.legacy.SinkFunctionProvider;
import org.apache.flink.table.data.RowData;
import org.apache.flink.table.factories.DynamicTableFactory;
import org.apache.flink.table.factories.DynamicTableSinkFactory;
import org.apache.flink.types.RowKind;

/**
 * Counts and sums a changelog of one BIGINT column, for jobs with one subtask. The same aggregation in SQL would cost Flink a
 * RocksDB access per row.
 */
public final class ChecksumSink extends Connector implements DynamicTableSinkFactory, DynamicTableSink {
    static long rows;
    static long sum;

    public ChecksumSink() {
        super("checksum");
    }

    static void reset() {
        rows = 0;
        sum = 0;
    }

    @Override
    public DynamicTableSink createDynamicTableSink(DynamicTableFactory.Context context) {
        return this;
    }

    @Override
    public DynamicTableSink copy() {
        return this;
    }

    @Override
    public ChangelogMode getChangelogMode(ChangelogMode requested) {
        return ChangelogMode.all();
    }

    @Override
    public SinkRuntimeProvider getSinkRuntimeProvider(DynamicTableSink.Context context) {
        return SinkFunctionProvider.of(new Adder());
    }

    private static final class Adder implements SinkFunction<RowData> {
        @Override
        public void invoke(RowData row, SinkFunction.Context context) {
            long sign = row.getRowKind() == RowKind.INSERT || row.getRowKind() == RowKind.UPDATE_AFTER ? 1 : -1;
            rows += sign;
            sum += sign * row.getLong(0);
        }
    }
}
