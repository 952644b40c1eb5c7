package sys

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/jsapi"
)

// The functions in this file need a connection to the system account, made with the sys key.

// pingPrefix starts the subjects of the requests that all servers answer.
const pingPrefix = "$SYS.REQ.SERVER.PING."

// RequestVarz asks the server with the given ID for its VARZ and account lists. It waits until ctx is canceled.
func RequestVarz(ctx context.Context, nc *nats.Conn, id string) (Varz, error) {
	m, err := nc.RequestWithContext(ctx, "$SYS.REQ.SERVER."+id+".VARZ", nil)
	if err != nil {
		return Varz{}, err
	}
	var resp Response[Varz]
	if err := json.Unmarshal(m.Data, &resp); err != nil || resp.Data == nil {
		return Varz{}, fmt.Errorf("no VARZ in %.80q", m.Data)
	}
	err = requestListsInto(ctx, nc, resp.Data)
	return *resp.Data, err
}

// Reload makes the server with the given ID reload its configuration, and waits for the response until ctx is done
// (nats-server events.go, reloadConfig). It returns a bus.Invalid error if the server rejects the new configuration; the
// server then keeps the old one.
func Reload(ctx context.Context, nc *nats.Conn, id string) error {
	m, err := nc.RequestWithContext(ctx, "$SYS.REQ.SERVER."+id+".RELOAD", nil)
	if err != nil {
		return bus.E(bus.Unavailable, "the server does not answer: %w", err)
	}

	var resp Response[struct{}]
	if err := json.Unmarshal(m.Data, &resp); err != nil {
		return bus.E(bus.Internal, "the server gave an unreadable answer: %.80q", m.Data)
	}
	if resp.Error != nil {
		return bus.E(bus.Invalid, "the server refuses its new configuration and keeps the old one: %s", resp.Error.Description)
	}
	return nil
}

// Uptimes returns each server's uptime, measured by its own clock, keyed by server name. It waits until the expected
// number of servers have responded, or for at most 2 s, so the result may have fewer entries.
func Uptimes(ctx context.Context, nc *nats.Conn, expected int) (map[string]time.Duration, error) {
	uptimes := map[string]time.Duration{}
	for resp, err := range askAll[Varz](ctx, nc, Request{Subject: pingPrefix + "VARZ"}) {
		if err != nil {
			return uptimes, err
		}
		if resp.Data != nil && !resp.Data.Start.IsZero() {
			uptimes[resp.Server.Name] = resp.Data.Now.Sub(resp.Data.Start)
		}
		if len(uptimes) == expected {
			break
		}
	}
	return uptimes, nil
}

// Server describes a running nats-server, as reported by [Servers].
type Server struct {
	Name, ID       string
	ConfigLoadTime time.Time // by the server's clock
	Cluster        string    // name of the cluster
	MaxPayload     int       // largest message that it accepts from a client, in bytes
	Connections    int       // connections in account BUS and in application accounts
}

// Servers describes all servers, sorted by name, from their VARZ and STATZ responses. It waits until the expected
// number of servers have responded, or for 2 s if expected is 0. It returns a bus.Unavailable error if fewer respond,
// or if a server sends only one of the two responses.
func Servers(ctx context.Context, nc *nats.Conn, expected int) ([]Server, error) {
	reports, err := collectServerReports(ctx, nc, expected)
	if err != nil {
		return nil, err
	}

	servers := reports.complete()
	if required := max(expected, len(reports), 1); len(servers) < required {
		return nil, bus.E(bus.Unavailable, "only %d of %d servers answered", len(servers), required).
			WithHint("unibusctl cluster status")
	}
	slices.SortFunc(servers, func(a, b Server) int { return cmp.Compare(a.Name, b.Name) })
	return servers, nil
}

// serverReport is what has arrived of one server's VARZ and STATZ responses.
type serverReport struct {
	Server
	hasVarz, hasStatz bool
}

// serverReports holds the reports by server ID.
type serverReports map[string]serverReport

// complete returns the servers that have sent both responses.
func (r serverReports) complete() (servers []Server) {
	for _, report := range r {
		if report.hasVarz && report.hasStatz {
			servers = append(servers, report.Server)
		}
	}
	return servers
}

// collectServerReports asks all servers for VARZ and STATZ, until the expected number have sent both or 2 s have passed.
func collectServerReports(ctx context.Context, nc *nats.Conn, expected int) (serverReports, error) {
	type varzOrStatz struct {
		Varz
		AccountStatz
	}
	varz := Request{Subject: pingPrefix + "VARZ"}
	statz := Request{"$SYS.REQ.ACCOUNT.PING.STATZ", `{"include_unused":true}`}

	reports := serverReports{}
	for resp, err := range askAll[varzOrStatz](ctx, nc, varz, statz) {
		if err != nil {
			return nil, err
		}
		if resp.Server.ID == "" || resp.Data == nil {
			continue
		}

		report := reports[resp.Server.ID]
		report.Name, report.ID = resp.Server.Name, resp.Server.ID
		switch data := resp.Data; {
		case !data.ConfigLoadTime.IsZero():
			report.hasVarz = true
			report.ConfigLoadTime = data.ConfigLoadTime
			report.Cluster = data.Cluster.Name
			report.MaxPayload = data.MaxPayload
		case data.Accounts != nil:
			report.hasStatz = true
			report.Connections = data.userConnections()
		}
		reports[resp.Server.ID] = report

		if expected > 0 && len(reports.complete()) == expected {
			break
		}
	}
	return reports, nil
}

// Route is a cluster connection between the servers with the IDs Server and Remote. A new connection between the same servers
// gets a different Number.
type Route struct {
	Server, Remote string
	Number         uint64
}

// Routes returns the routes of all servers. Each route appears twice, once from each end. It returns a bus.Unavailable
// error if fewer than the expected number of servers respond within 2 s.
func Routes(ctx context.Context, nc *nats.Conn, expected int) (map[Route]bool, error) {
	answered := map[string]bool{}
	routes := map[Route]bool{}
	for resp, err := range askAll[Routez](ctx, nc, Request{Subject: pingPrefix + "ROUTEZ"}) {
		if err != nil {
			return routes, err
		}
		if resp.Server.ID == "" || resp.Data == nil {
			continue
		}
		answered[resp.Server.ID] = true
		for _, r := range resp.Data.Routes {
			routes[Route{resp.Server.ID, r.RemoteID, r.Number}] = true
		}
		if len(answered) == expected {
			break
		}
	}

	if len(answered) < expected {
		return routes, bus.E(bus.Unavailable, "only %d of %d servers listed their routes", len(answered),
			expected).WithHint("unibusctl cluster status")
	}
	return routes, nil
}

// Replicas returns the state of each server's own replica of a stream, keyed by server name. It waits until the
// expected number of replicas have been reported, or for at most 2 s, so the result may have fewer entries.
func Replicas(ctx context.Context, nc *nats.Conn, account, stream string, expected int) (map[string]ReplicaState, error) {
	replicas := map[string]ReplicaState{}
	request := JszRequest{Account: account, Streams: true}
	for resp, err := range askAll[Jsz](ctx, nc, request.To(pingPrefix+"JSZ")) {
		if err != nil {
			return replicas, err
		}
		if resp.Data == nil {
			continue
		}
		for _, s := range resp.Data.StreamsOf(account) {
			if s.Name == stream {
				replicas[resp.Server.Name] = s.Counts()
			}
		}
		if len(replicas) == expected {
			break
		}
	}
	return replicas, nil
}

// ReplicasByServer returns the state of every stream replica of unibus, keyed by server name and then by stream name.
// It waits until the expected number of servers have responded, or for at most 2 s, so the result may have fewer
// entries.
func ReplicasByServer(ctx context.Context, nc *nats.Conn, expected int) (map[string]map[string]ReplicaState, error) {
	request := JszRequest{AllAccounts: true, Streams: true}
	return askEach(ctx, nc, request.To(pingPrefix+"JSZ"), expected, (*Jsz).Replicas)
}

// StoreFaults returns the storage faults that each server's health check reports, keyed by server name. A replica that
// is still being copied is reported as a fault, although JSZ can show it as current. StoreFaults waits until the
// expected number of servers have responded, or for at most 2 s, so the result may have fewer entries. It leaves
// application accounts out.
func StoreFaults(ctx context.Context, nc *nats.Conn, expected int) (map[string][]StoreFault, error) {
	return requestFaults(ctx, nc, expected, healthResponse.faults)
}

// AppFaults is like [StoreFaults], for application accounts only. The Stream of a fault is ACCOUNT/STREAM, or the name of the
// account for [FaultUnknownAccount].
func AppFaults(ctx context.Context, nc *nats.Conn, expected int) (map[string][]StoreFault, error) {
	return requestFaults(ctx, nc, expected, healthResponse.appFaults)
}

// requestFaults asks all servers for their detailed health, and returns the faults that selectFaults picks from each
// response, by server name. It waits until the expected number of servers have responded, or for at most 2 s.
func requestFaults(ctx context.Context, nc *nats.Conn, expected int, selectFaults func(healthResponse) []StoreFault) (map[string][]StoreFault, error) {
	return askEach(ctx, nc, Request{pingPrefix + "HEALTHZ", `{"details":true}`}, expected, func(health *healthResponse) []StoreFault {
		// Ignore errors about consumers. Clients create and delete them all the time, so a missing one is no fault.
		health.Errors = slices.DeleteFunc(health.Errors, func(e healthError) bool { return e.Type == "CONSUMER" })
		return selectFaults(*health)
	})
}

// PeerID returns the JetStream peer ID of the server with the given name (nats-server events.go, getHash). Servers may know a
// peer only by this ID: after a restart they no longer know the name of a server that was already down.
func PeerID(name string) string {
	const digits = "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
	sum := sha256.Sum256([]byte(name))
	id := sum[:8]
	for i, b := range id {
		id[i] = digits[int(b)%len(digits)]
	}
	return string(id)
}

// RemovePeer asks the JetStream leader to remove the named server from the cluster (nats-server jetstream_api.go,
// jsLeaderServerRemoveRequest). Only the leader responds, and the cluster may lack one for some seconds, so RemovePeer repeats
// the request until ctx is done. It returns a bus.NotFound error if the server is not a member.
func RemovePeer(ctx context.Context, nc *nats.Conn, name string) error {
	body, err := json.Marshal(map[string]string{"peer": name, "peer_id": PeerID(name)})
	if err != nil {
		return err
	}

	const attemptTimeout, retryInterval = 5 * time.Second, 200 * time.Millisecond
	for {
		attemptCtx, cancel := context.WithTimeout(ctx, attemptTimeout)
		m, err := nc.RequestWithContext(attemptCtx, "$JS.API.SERVER.REMOVE", body)
		cancel()
		switch {
		case ctx.Err() != nil:
			return bus.E(bus.Unavailable, "%s is not removed: the servers have no JetStream leader",
				name).WithHint("unibusctl cluster status")
		case err == nil:
			return parseRemoveResponse(name, m.Data)
		case !errors.Is(err, nats.ErrNoResponders) && !errors.Is(err, context.DeadlineExceeded):
			return bus.E(bus.Unavailable, "no request can be sent to the servers: %w", err)
		}

		select {
		case <-ctx.Done():
		case <-time.After(retryInterval):
		}
	}
}

// parseRemoveResponse converts JetStream's response to a request to remove the named server into an error, or nil on
// success.
func parseRemoveResponse(name string, data []byte) error {
	var response struct {
		Success bool         `json:"success"`
		Error   *jsapi.Error `json:"error"`
	}
	switch err := json.Unmarshal(data, &response); {
	case err != nil:
		return bus.E(bus.Internal, "the servers gave an unreadable answer: %.80q", data)
	case response.Error != nil && response.Error.ErrCode == errCodeNotMember:
		return bus.E(bus.NotFound, "node %s is not a member of the cluster: it never was, or it was removed",
			name).WithHint("unibusctl cluster status --direct")
	case response.Error != nil:
		return bus.E(bus.Conflict, "the servers refuse to remove the node: %s", response.Error.Description)
	case !response.Success:
		return bus.E(bus.Internal, "the servers gave an unreadable answer: %.80q", data)
	}
	return nil
}

// errCodeNotMember is nats-server's JSClusterServerNotMemberErr.
const errCodeNotMember = 10044
