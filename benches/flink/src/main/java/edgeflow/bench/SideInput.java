package edgeflow.bench;

import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.flink.table.connector.source.DynamicTableSource;
import org.apache.flink.table.connector.source.LookupTableSource;
import org.apache.flink.table.connector.source.lookup.LookupFunctionProvider;
import org.apache.flink.table.data.GenericRowData;
import org.apache.flink.table.data.RowData;
import org.apache.flink.table.data.StringData;
import org.apache.flink.table.factories.DynamicTableFactory;
import org.apache.flink.table.factories.DynamicTableSourceFactory;
import org.apache.flink.table.functions.LookupFunction;

/** The lookup table of Nexmark's q13, which maps a number to its digits. Flink's file connector has no lookups. */
public final class SideInput extends Connector implements DynamicTableSourceFactory, LookupTableSource {
    public SideInput() {
        super("side-input");
    }

    @Override
    public DynamicTableSource createDynamicTableSource(DynamicTableFactory.Context context) {
        return this;
    }

    @Override
    public DynamicTableSource copy() {
        return this;
    }

    @Override
    public LookupRuntimeProvider getLookupRuntimeProvider(LookupContext context) {
        return LookupFunctionProvider.of(new Lookup());
    }

    public static final class Lookup extends LookupFunction {
        private final Map<Long, List<RowData>> rows = new HashMap<>();

        @Override
        public Collection<RowData> lookup(RowData key) {
            return rows.computeIfAbsent(
                    key.getLong(0), id -> List.of(GenericRowData.of(id, StringData.fromString(id.toString()))));
        }
    }
}
