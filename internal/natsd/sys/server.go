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
)

// The functions in this file need a connection to the system account, made with the sys key.

// responseTimeout is the longest wait for the answers of all servers.
const responseTimeout = 2 * time.Second

// serverResponse is the envelope of a server's responses in the system account.
type serverResponse[T any] struct {
	Server struct {
		Name     string            `json:"name"`
		ID       string            `json:"id"`
		Version  string            `json:"ver"`
		Metadata map[string]string `json:"metadata"`
	} `json:"server"`
	Data  *T `json:"data"`
	Error *struct {
		Description string `json:"description"`
	} `json:"error"`
}

// RequestVarz asks the server with the given ID for its VARZ and account lists. It waits until ctx is canceled.
func RequestVarz(ctx context.Context, nc *nats.Conn, id string) (Varz, error) {
	m, err := nc.RequestWithContext(ctx, "$SYS.REQ.SERVER."+id+".VARZ", nil)
	if err != nil {
		return Varz{}, err
	}
	var resp serverResponse[Varz]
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

	var resp serverResponse[struct{}]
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
	type data struct{ Start, Now time.Time }
	uptimes := map[string]time.Duration{}
	err := requestAll(ctx, nc, map[string]string{"$SYS.REQ.SERVER.PING.VARZ": ""}, func(resp serverResponse[data]) (enough bool) {
		if resp.Data != nil && !resp.Data.Start.IsZero() {
			uptimes[resp.Server.Name] = resp.Data.Now.Sub(resp.Data.Start)
		}
		return len(uptimes) == expected
	})
	return uptimes, err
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
	// Both kinds of response are decoded into this type.
	type response struct {
		ConfigLoadTime *time.Time `json:"config_load_time"` // VARZ, with the next two
		MaxPayload     int        `json:"max_payload"`
		Cluster        struct {
			Name string `json:"name"`
		} `json:"cluster"`
		Accounts []struct { // STATZ
			Name        string `json:"acc"`
			Connections int    `json:"conns"`
		} `json:"account_statz"`
	}

	byID := map[string]*Server{}
	complete := 0 // the number of servers that have sent both responses
	err := requestAll(ctx, nc, map[string]string{
		"$SYS.REQ.SERVER.PING.VARZ":   "",
		"$SYS.REQ.ACCOUNT.PING.STATZ": `{"include_unused":true}`,
	}, func(resp serverResponse[response]) (enough bool) {
		if resp.Server.ID == "" || resp.Data == nil {
			return false
		}
		s := byID[resp.Server.ID]
		if s == nil {
			s = &Server{Name: resp.Server.Name, ID: resp.Server.ID, Connections: -1} // -1 until STATZ arrives
			byID[s.ID] = s
		}

		if resp.Data.ConfigLoadTime != nil { // a VARZ response
			s.ConfigLoadTime = *resp.Data.ConfigLoadTime
			s.Cluster = resp.Data.Cluster.Name
			s.MaxPayload = resp.Data.MaxPayload
		} else if resp.Data.Accounts != nil { // a STATZ response; count only the accounts of users and applications
			s.Connections = 0
			for _, account := range resp.Data.Accounts {
				if _, isApp := bus.AppAccountOf(account.Name); isApp || account.Name == UserAccount {
					s.Connections += account.Connections
				}
			}
		}

		if !s.ConfigLoadTime.IsZero() && s.Connections >= 0 {
			complete++
		}
		return expected > 0 && complete == expected
	})
	if err != nil {
		return nil, err
	}
	if complete < max(expected, 1) || complete < len(byID) {
		return nil, bus.E(bus.Unavailable, "only %d of %d servers answered", complete,
			max(expected, len(byID), 1)).WithHint("unibusctl cluster status")
	}

	var servers []Server
	for _, s := range byID {
		servers = append(servers, *s)
	}
	slices.SortFunc(servers, func(a, b Server) int { return cmp.Compare(a.Name, b.Name) })
	return servers, nil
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
	err := requestAll(ctx, nc, map[string]string{"$SYS.REQ.SERVER.PING.ROUTEZ": ""}, func(resp serverResponse[Routez]) (enough bool) {
		if resp.Server.ID == "" || resp.Data == nil {
			return false
		}
		answered[resp.Server.ID] = true
		for _, r := range resp.Data.Routes {
			routes[Route{resp.Server.ID, r.RemoteID, r.Number}] = true
		}
		return len(answered) == expected
	})

	if err == nil && len(answered) < expected {
		err = bus.E(bus.Unavailable, "only %d of %d servers listed their routes", len(answered),
			expected).WithHint("unibusctl cluster status")
	}
	return routes, err
}

// Replicas returns the state of each server's own replica of a stream, keyed by server name. It waits until the
// expected number of replicas have been reported, or for at most 2 s, so the result may have fewer entries.
func Replicas(ctx context.Context, nc *nats.Conn, account, stream string, expected int) (map[string]ReplicaState, error) {
	replicas := map[string]ReplicaState{}
	err := requestAll(ctx, nc, map[string]string{
		"$SYS.REQ.SERVER.PING.JSZ": `{"account":"` + account + `","streams":true}`,
	}, func(resp serverResponse[Jsz]) (enough bool) {
		if resp.Data == nil {
			return false
		}
		for _, details := range resp.Data.Accounts {
			for _, s := range details.Streams {
				if details.Name == account && s.Name == stream {
					replicas[resp.Server.Name] = s.State.ReplicaState
				}
			}
		}
		return len(replicas) == expected
	})
	return replicas, err
}

// ReplicasByServer returns the state of every stream replica of unibus, keyed by server name and then by stream name.
// It waits until the expected number of servers have responded, or for at most 2 s, so the result may have fewer
// entries.
func ReplicasByServer(ctx context.Context, nc *nats.Conn, expected int) (map[string]map[string]ReplicaState, error) {
	replicas := map[string]map[string]ReplicaState{}
	err := requestAll(ctx, nc, map[string]string{"$SYS.REQ.SERVER.PING.JSZ": `{"accounts":true,"streams":true}`},
		func(resp serverResponse[Jsz]) (enough bool) {
			if resp.Data == nil {
				return false
			}
			replicas[resp.Server.Name] = resp.Data.Replicas()
			return len(replicas) == expected
		})
	return replicas, err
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
	faults := map[string][]StoreFault{}
	err := requestAll(ctx, nc, map[string]string{"$SYS.REQ.SERVER.PING.HEALTHZ": `{"details":true}`},
		func(resp serverResponse[healthResponse]) (enough bool) {
			if resp.Data == nil {
				return false
			}
			// Ignore errors about consumers. Clients create and delete them all the time, so a missing one is no fault.
			resp.Data.Errors = slices.DeleteFunc(resp.Data.Errors, func(e healthError) bool { return e.Type == "CONSUMER" })
			faults[resp.Server.Name] = selectFaults(*resp.Data)
			return len(faults) == expected
		})
	return faults, err
}

// requestAll sends requests, a map from subject to body, to all servers. It calls onResponse with every readable
// response, until that returns true or responseTimeout passes. The timeout isn't an error.
func requestAll[T any](ctx context.Context, nc *nats.Conn, requests map[string]string, onResponse func(serverResponse[T]) (enough bool)) error {
	inbox := nc.NewInbox()
	sub, err := nc.ChanSubscribe(inbox, make(chan *nats.Msg, responseBufferSize))
	if err == nil {
		defer func() { _ = sub.Unsubscribe() }()
	}
	for subject, body := range requests {
		if err == nil {
			err = nc.PublishRequest(subject, inbox, []byte(body))
		}
	}
	if err != nil {
		return bus.E(bus.Unavailable, "no request can be sent to the servers: %w", err)
	}

	waitCtx, cancel := context.WithTimeout(ctx, responseTimeout)
	defer cancel()
	openRequests := len(requests)
	for {
		m, err := sub.NextMsgWithContext(waitCtx)
		if errors.Is(err, nats.ErrNoResponders) && openRequests > 1 { // the other requests may still be answered
			openRequests--
			continue
		}
		if err != nil {
			return ctx.Err() // nil if only our own timeout has passed
		}
		var resp serverResponse[T]
		if json.Unmarshal(m.Data, &resp) == nil && onResponse(resp) {
			return nil
		}
	}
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
		Success bool `json:"success"`
		Error   *struct {
			Code        int    `json:"err_code"`
			Description string `json:"description"`
		} `json:"error"`
	}
	switch err := json.Unmarshal(data, &response); {
	case err != nil:
		return bus.E(bus.Internal, "the servers gave an unreadable answer: %.80q", data)
	case response.Error != nil && response.Error.Code == errCodeNotMember:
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
