package api

import (
	"context"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"unibus.internal/bus"
	"unibus.internal/bus/sys"
)

// monitorTimeout is how long a Prometheus scrape waits for nats-server's monitoring endpoint.
const monitorTimeout = time.Second

// MonitorCollector returns the state of the node's own nats-server as metrics,
// because nats-server has no metrics itself. It reads the monitor at every scrape
// and stores nothing, so all values are current. If the server does not answer,
// unibus_nats_up is 0, and the metrics without a value are missing.
func MonitorCollector(m *sys.Monitor, health *Health) prometheus.Collector {
	return collectorFunc(func(to metricSink) { collectMonitor(m, health, to) })
}

func collectMonitor(m *sys.Monitor, health *Health, to metricSink) {
	ctx, cancel := context.WithTimeout(context.Background(), monitorTimeout) //nolint:forbidigo // a scrape has no context
	defer cancel()
	var v sys.Varz
	var j sys.Jsz
	var r sys.Routez
	var apps []bus.AppStream
	var vErr, jErr, rErr, hErr, appsErr error
	var asking sync.WaitGroup
	asking.Go(func() { v, vErr = m.Varz(ctx) })
	asking.Go(func() { j, jErr = m.JszStreams(ctx) })
	asking.Go(func() { r, rErr = m.Routez(ctx) })
	asking.Go(func() { hErr = m.Healthz(ctx) })
	asking.Go(func() { apps, appsErr = m.AppStreams(ctx) })
	asking.Wait()
	to.gauge(boolToFloat(vErr == nil), "unibus_nats_up", "1 if the node's nats-server answers.")
	to.gauge(boolToFloat(hErr == nil), "unibus_nats_healthy", "1 if the node's nats-server is up to date with the cluster.")
	if vErr == nil {
		collectVarz(&v, health, to)
	}
	if rErr == nil {
		others := map[string]bool{} // there may be several routes to one server
		for _, route := range r.Routes {
			others[route.RemoteID] = true
		}
		to.gauge(float64(len(others)), "unibus_nats_routes", "Other NATS servers that this node has a route to. Should be 2.")
	}
	if jErr == nil {
		collectJsz(&j, to, v.Name)
	}
	if appsErr == nil {
		collectAppStorage(sys.AppAccountsIn(v.Metadata), apps, to)
	}
}

func collectVarz(v *sys.Varz, health *Health, to metricSink) {
	to.gauge(1, "unibus_nats_info", "Always 1. The label contains the nats-server version.", "version", v.Version)
	to.gauge(float64(v.Start.Unix()), "unibus_nats_start_timestamp_seconds", "When this node's nats-server started.")
	to.gauge(float64(v.ConfigLoadTime.Unix()), "unibus_nats_config_load_timestamp_seconds",
		"Time at which the node's nats-server last applied its configuration.")
	for role, at := range map[string]time.Time{"server": v.CertNotAfter, "route": v.Cluster.CertNotAfter} {
		if !at.IsZero() {
			to.gauge(float64(at.Unix()), "unibus_nats_certificate_not_after_timestamp_seconds",
				"Expiry of the nats-server's certificates, for clients (server) and for routes (route).", "role", role)
		}
	}
	for _, l := range v.ForeignListeners() {
		isForeign := l.Open || (l.Kind == leafListener && health.leafListenerBypassesAuth(v))
		to.gauge(boolToFloat(isForeign), "unibus_nats_foreign_listener",
			"1 if nats-server has a gateway, leafnode, mqtt or websocket listener that bypasses unibus's access control. Should be 0.", "kind", l.Kind)
	}
	to.gauge(float64(v.Connections), "unibus_nats_connections", "Open connections to the node's nats-server, including services.")
	to.gauge(float64(v.Subscriptions), "unibus_nats_subscriptions", "Subscriptions on the node's nats-server.")
	to.gauge(float64(v.Mem), "unibus_nats_resident_memory_bytes", "Resident memory used by this node's nats-server.")
	to.gauge(v.CPU/100, "unibus_nats_cpu_cores", "CPU usage of this node's nats-server, in cores.")
	to.counter(float64(v.TotalConnections), "unibus_nats_connections_accepted_total",
		"Connections to the node's nats-server so far, including refused ones.")
	to.counter(float64(v.SlowConsumers), "unibus_nats_slow_consumers_total",
		"Connections that the node's nats-server closed because they read too slowly.")
	for way, n := range map[string][2]int64{"in": {v.InClientMsgs, v.InClientBytes}, "out": {v.OutClientMsgs, v.OutClientBytes}} {
		to.counter(float64(n[0]), "unibus_nats_client_messages_total",
			"Messages from (in) and to (out) clients of the node's nats-server.", "direction", way)
		to.counter(float64(n[1]), "unibus_nats_client_bytes_total",
			"Bytes from (in) and to (out) clients of the node's nats-server.", "direction", way)
	}
}

func collectJsz(j *sys.Jsz, to metricSink, own string) {
	leader := ""
	if j.Meta != nil {
		leader = j.Meta.Leader
		to.gauge(float64(max(0, j.Meta.Size-1)), "unibus_nats_routes_wanted",
			"Other NATS servers that this node expects to have a route to. Should be 2.")
	}
	to.gauge(boolToFloat(leader != ""), "unibus_nats_meta_leader_known",
		"1 if this node's nats-server knows which server is the JetStream meta leader.")
	to.gauge(boolToFloat(leader != "" && leader == own), "unibus_nats_meta_leader", "1 if this node is the JetStream meta leader.")
	to.gauge(float64(j.ReservedStorage), "unibus_nats_storage_reserved_bytes", "Space that the streams on this node reserve.")
	to.gauge(float64(j.Config.MaxStorage), "unibus_nats_storage_limit_bytes", "JetStream storage limit on this node.")
	to.counter(float64(j.API.Errors), "unibus_nats_jetstream_api_errors_total",
		"JetStream requests that the node's nats-server answered with an error.")
	for _, a := range j.Accounts {
		collectStorage(a.Name, a.LocalStorage(), to)
	}
}

func collectAppStorage(accounts sys.AppAccounts, streams []bus.AppStream, to metricSink) {
	stored := map[bus.AppAccount]uint64{}
	for _, s := range streams {
		if !s.Memory {
			stored[s.Account] += s.Bytes
		}
	}
	for name := range accounts {
		collectStorage(name.NATSAccount(), stored[name], to)
	}
}

func collectStorage(account string, bytes uint64, to metricSink) {
	to.gauge(float64(bytes), "unibus_nats_storage_bytes", "Data that an account stores on this node.", "account", account)
}
