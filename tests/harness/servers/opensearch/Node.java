import java.nio.file.Path;
import java.util.List;
import org.opensearch.Version;
import org.opensearch.common.settings.Settings;
import org.opensearch.env.Environment;
import org.opensearch.plugins.PluginInfo;
import org.opensearch.transport.Netty4ModulePlugin;

/** One OpenSearch node without plugins of its own: its data's directory, its port for HTTP, and that for other nodes. */
class Node extends org.opensearch.node.Node {
    Node(Settings settings) {
        var netty = new PluginInfo("transport-netty4", "HTTP and transport", Version.CURRENT.toString(), Version.CURRENT,
            Runtime.version().toString(), Netty4ModulePlugin.class.getName(), List.of(), false);
        super(new Environment(settings, null), List.of(netty), false);
    }

    static void main(String[] args) throws Exception {
        Settings settings = Settings.builder()
            .put("path.home", Path.of(args[0]).toAbsolutePath())
            .put("node.name", "test")
            .put("cluster.name", "test")
            .put("discovery.type", "single-node")
            .put("network.host", "127.0.0.1")
            .put("http.port", args[1])
            .put("transport.port", args[2])
            .put("node.processors", 1)
            .put("cluster.routing.allocation.disk.threshold_enabled", false)
            .build();
        new Node(settings).start();
        Thread.currentThread().join();
    }
}
