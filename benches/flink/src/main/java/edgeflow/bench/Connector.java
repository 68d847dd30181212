package edgeflow.bench;

import java.util.Set;
import org.apache.flink.configuration.ConfigOption;
import org.apache.flink.table.factories.Factory;

/** A connector of the benchmarks. It is its own factory, and does not validate its options. */
abstract class Connector implements Factory {
    private final String name;

    Connector(String name) {
        this.name = name;
    }

    @Override
    public String factoryIdentifier() {
        return name;
    }

    @Override
    public Set<ConfigOption<?>> requiredOptions() {
        return Set.of();
    }

    @Override
    public Set<ConfigOption<?>> optionalOptions() {
        return Set.of();
    }

    public String asSummaryString() {
        return name;
    }
}
