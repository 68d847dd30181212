package edgeflow.bench;

import java.util.Map;
import org.apache.flink.api.common.functions.OpenContext;
import org.apache.flink.api.common.functions.RichMapFunction;
import org.apache.flink.api.common.typeinfo.TypeInformation;
import org.apache.flink.streaming.api.datastream.DataStream;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.table.connector.ChangelogMode;
import org.apache.flink.table.connector.ProviderContext;
import org.apache.flink.table.connector.source.DataStreamScanProvider;
import org.apache.flink.table.connector.source.DynamicTableSource;
import org.apache.flink.table.connector.source.ScanTableSource;
import org.apache.flink.table.data.RowData;
import org.apache.flink.table.data.columnar.ColumnarRowData;
import org.apache.flink.table.factories.DynamicTableFactory;
import org.apache.flink.table.factories.DynamicTableSourceFactory;
import org.apache.flink.table.types.DataType;

/** EdgeFlow's nexmark connector for Flink. The table must declare all nested columns, events.num and first-event.rate. */
public final class NexmarkSource extends Connector implements DynamicTableSourceFactory, ScanTableSource {
    private Map<String, String> options;
    private DataType rowType;

    public NexmarkSource() {
        super("nexmark");
    }

    @Override
    public DynamicTableSource createDynamicTableSource(DynamicTableFactory.Context context) {
        NexmarkSource source = new NexmarkSource();
        source.options = context.getCatalogTable().getOptions();
        source.rowType = context.getPhysicalRowDataType();
        return source;
    }

    @Override
    public DynamicTableSource copy() {
        return this;
    }

    @Override
    public ChangelogMode getChangelogMode() {
        return ChangelogMode.insertOnly();
    }

    @Override
    public ScanRuntimeProvider getScanRuntimeProvider(ScanContext context) {
        TypeInformation<RowData> type = context.createTypeInformation(rowType);
        int events = Integer.parseInt(options.get("events.num"));
        long rate = Long.parseLong(options.get("first-event.rate"));

        return new DataStreamScanProvider() {
            @Override
            public DataStream<RowData> produceDataStream(ProviderContext provider, StreamExecutionEnvironment environment) {
                return environment.fromSequence(0, events - 1).map(new Generator(rate), type);
            }

            @Override
            public boolean isBounded() {
                return true;
            }
        };
    }

    private static final class Generator extends RichMapFunction<Long, RowData> {
        private final long rate;
        private transient ColumnarRowData row;

        Generator(long rate) {
            this.rate = rate;
        }

        @Override
        public void open(OpenContext context) {
            row = new NexmarkModel(rate).createRow();
        }

        @Override
        public RowData map(Long event) {
            row.setRowId(event.intValue());
            return row;
        }
    }
}
