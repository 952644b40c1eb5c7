package health

import (
	"context"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/sys"
)

// monitorTimeout is how long a Prometheus scrape waits for nats-server's monitoring endpoint.
const monitorTimeout = time.Second

// MonitorCollector returns a collector that exports the state of the local nats-server, which has no Prometheus metrics
// of its own. It reads the monitoring endpoint at every scrape and stores nothing, so all values are current. If the
// server does not respond, unibus_nats_up is 0, and the metrics without a value are omitted.
func MonitorCollector(m *sys.Monitor, checker *Checker) prometheus.Collector {
	return collectorFunc(func(to metricSink) { collectMonitor(m, checker, to) })
}

// collectMonitor queries the local nats-server's monitoring endpoints concurrently, and emits the results as metrics.
// If an endpoint fails, the metrics that depend on it are omitted.
func collectMonitor(m *sys.Monitor, checker *Checker, sink metricSink) {
	ctx, cancel := context.WithTimeout(context.Background(), monitorTimeout) //nolint:forbidigo // a scrape has no context
	defer cancel()

	var varz sys.Varz
	var jsz sys.Jsz
	var routez sys.Routez
	var appStreams []bus.AppStream
	var varzErr, jszErr, routezErr, healthzErr, appStreamsErr error
	var requests sync.WaitGroup
	requests.Go(func() { varz, varzErr = m.Varz(ctx) })
	requests.Go(func() { jsz, jszErr = m.JszStreams(ctx) })
	requests.Go(func() { routez, routezErr = m.Routez(ctx) })
	requests.Go(func() { healthzErr = m.Healthz(ctx) })
	requests.Go(func() { appStreams, appStreamsErr = m.AppStreams(ctx) })
	requests.Wait()

	sink.gauge(boolToFloat(varzErr == nil), "unibus_nats_up", "1 if the node's nats-server answers.")
	sink.gauge(boolToFloat(healthzErr == nil), "unibus_nats_healthy", "1 if the node's nats-server is up to date with the cluster.")
	if varzErr == nil {
		collectVarz(&varz, checker, sink)
	}
	if routezErr == nil {
		peers := map[string]bool{} // there may be several routes to one server
		for _, route := range routez.Routes {
			peers[route.RemoteID] = true
		}
		sink.gauge(float64(len(peers)), "unibus_nats_routes", "Other NATS servers that this node has a route to. Should be 2.")
	}
	if jszErr == nil {
		collectJsz(&jsz, sink, varz.Name)
	}
	if appStreamsErr == nil {
		collectAppStorage(sys.AppAccountsIn(varz.Metadata), appStreams, sink)
	}
}

// collectVarz emits the metrics from nats-server's /varz endpoint.
func collectVarz(v *sys.Varz, checker *Checker, sink metricSink) {
	sink.gauge(1, "unibus_nats_info", "Always 1. The label contains the nats-server version.", "version", v.Version)
	sink.gauge(float64(v.Start.Unix()), "unibus_nats_start_timestamp_seconds", "When this node's nats-server started.")
	sink.gauge(float64(v.ConfigLoadTime.Unix()), "unibus_nats_config_load_timestamp_seconds",
		"Time at which the node's nats-server last applied its configuration.")

	for role, notAfter := range map[string]time.Time{"server": v.CertNotAfter, "route": v.Cluster.CertNotAfter} {
		if !notAfter.IsZero() {
			sink.gauge(float64(notAfter.Unix()), "unibus_nats_certificate_not_after_timestamp_seconds",
				"Expiry of the nats-server's certificates, for clients (server) and for routes (route).", "role", role)
		}
	}

	// An open listener of these kinds bypasses unibus's authentication. The exception is a leaf node listener that the
	// accounts allow, which the health check tests separately.
	for _, l := range v.ForeignListeners() {
		bypassesAuth := l.Open || (l.Kind == leafListener && checker.leafListenerBypassesAuth(v))
		sink.gauge(boolToFloat(bypassesAuth), "unibus_nats_foreign_listener",
			"1 if nats-server has a gateway, leafnode, mqtt or websocket listener that bypasses unibus's access control. Should be 0.", "kind", l.Kind)
	}

	sink.gauge(float64(v.Connections), "unibus_nats_connections", "Open connections to the node's nats-server, including services.")
	sink.gauge(float64(v.Subscriptions), "unibus_nats_subscriptions", "Subscriptions on the node's nats-server.")
	sink.gauge(float64(v.Mem), "unibus_nats_resident_memory_bytes", "Resident memory used by this node's nats-server.")
	sink.gauge(v.CPU/100, "unibus_nats_cpu_cores", "CPU usage of this node's nats-server, in cores.")
	sink.counter(float64(v.TotalConnections), "unibus_nats_connections_accepted_total",
		"Connections to the node's nats-server so far, including refused ones.")
	sink.counter(float64(v.SlowConsumers), "unibus_nats_slow_consumers_total",
		"Connections that the node's nats-server closed because they read too slowly.")
	for direction, msgsAndBytes := range map[string][2]int64{"in": {v.InClientMsgs, v.InClientBytes}, "out": {v.OutClientMsgs, v.OutClientBytes}} {
		sink.counter(float64(msgsAndBytes[0]), "unibus_nats_client_messages_total",
			"Messages from (in) and to (out) clients of the node's nats-server.", "direction", direction)
		sink.counter(float64(msgsAndBytes[1]), "unibus_nats_client_bytes_total",
			"Bytes from (in) and to (out) clients of the node's nats-server.", "direction", direction)
	}
}

// collectJsz emits the JetStream metrics from nats-server's /jsz endpoint. serverName is the name of that server.
func collectJsz(jsz *sys.Jsz, sink metricSink, serverName string) {
	leader := ""
	if jsz.Meta != nil {
		leader = jsz.Meta.Leader
		sink.gauge(float64(max(0, jsz.Meta.Size-1)), "unibus_nats_routes_wanted",
			"Other NATS servers that this node expects to have a route to. Should be 2.")
	}
	sink.gauge(boolToFloat(leader != ""), "unibus_nats_meta_leader_known",
		"1 if this node's nats-server knows which server is the JetStream meta leader.")
	sink.gauge(boolToFloat(leader != "" && leader == serverName), "unibus_nats_meta_leader", "1 if this node is the JetStream meta leader.")

	sink.gauge(float64(jsz.ReservedStorage), "unibus_nats_storage_reserved_bytes", "Space that the streams on this node reserve.")
	sink.gauge(float64(jsz.Config.MaxStorage), "unibus_nats_storage_limit_bytes", "JetStream storage limit on this node.")
	sink.counter(float64(jsz.API.Errors), "unibus_nats_jetstream_api_errors_total",
		"JetStream requests that the node's nats-server answered with an error.")
	for _, a := range jsz.Accounts {
		collectStorage(a.Name, a.LocalStorage(), sink)
	}
}

// collectAppStorage emits how much disk space each application account's streams use on this node.
func collectAppStorage(accounts sys.AppAccounts, streams []bus.AppStream, sink metricSink) {
	stored := map[bus.AppAccount]uint64{}
	for _, s := range streams {
		if !s.Memory {
			stored[s.Account] += s.Bytes
		}
	}
	for name := range accounts {
		collectStorage(name.NATSAccount(), stored[name], sink)
	}
}

func collectStorage(account string, bytes uint64, sink metricSink) {
	sink.gauge(float64(bytes), "unibus_nats_storage_bytes", "Data that an account stores on this node.", "account", account)
}
