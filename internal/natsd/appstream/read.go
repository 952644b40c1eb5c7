package appstream

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/sys"
)

const (
	// responseTimeout is the longest wait for the responses of all servers.
	responseTimeout = 2 * time.Second
	// maxResponses is the capacity of a request's channel. SubscribeSync would allocate a far larger one.
	maxResponses = 256
)

// ReplicasByNode returns the replicas of an account's streams as each server reports them, by node and sorted by name.
// Nodes that don't respond within 2 s are omitted. Use [sys.AppFaults] to learn which replicas are being copied or
// aren't current.
func ReplicasByNode(ctx context.Context, servers sys.AppSurvey, account bus.AppAccount) (map[string][]Replica, error) {
	responses, err := requestJsz(ctx, servers, fmt.Sprintf(`{"account":%q,"streams":true,"raft":true}`, account.NATSAccount()))
	byNode := map[string][]Replica{}
	for node, response := range responses {
		byNode[node] = response.replicasOf(account)
	}
	return byNode, err
}

// requestJsz sends a JSZ request to all servers, and returns the responses that arrive within responseTimeout, by node.
func requestJsz(ctx context.Context, servers sys.AppSurvey, request string) (map[string]*jsz, error) {
	return AskServers[jsz](ctx, servers, request)
}

// AskServers sends a JSZ request to all servers, and returns the responses of servers.Nodes by node, decoded as T. A
// node that doesn't respond within 2 s is omitted, which isn't an error.
func AskServers[T any](ctx context.Context, servers sys.AppSurvey, request string) (map[string]*T, error) {
	subject := "sys.jsz" // the name under which the services' account, CTRL, imports the system subject
	if servers.IsSystem {
		subject = "$SYS.REQ.SERVER.PING.JSZ"
	}

	byNode := map[string]*T{}
	inbox := servers.Conn.NewInbox()
	sub, err := servers.Conn.ChanSubscribe(inbox, make(chan *nats.Msg, maxResponses))
	if err == nil {
		defer func() { _ = sub.Unsubscribe() }()
		err = servers.Conn.PublishRequest(subject, inbox, []byte(request))
	}
	if err != nil {
		return byNode, bus.E(bus.Unavailable, "no request can be sent to the servers: %w", err)
	}

	waitCtx, cancel := context.WithTimeout(ctx, responseTimeout)
	defer cancel()
	for len(byNode) < len(servers.Nodes) {
		m, err := sub.NextMsgWithContext(waitCtx)
		if err != nil {
			return byNode, ctx.Err() // nil if only our own timeout has passed
		}

		var response struct {
			Server struct {
				Name string `json:"name"`
			} `json:"server"`
			Data *T `json:"data"`
		}
		if json.Unmarshal(m.Data, &response) == nil && response.Data != nil && slices.Contains(servers.Nodes, response.Server.Name) {
			byNode[response.Server.Name] = response.Data
		}
	}
	return byNode, nil
}

// LocalReplicas returns one server's replicas of the streams in all application accounts, sorted by full name. If an
// account can't be read, it returns the other accounts' replicas together with the error.
func LocalReplicas(ctx context.Context, server *sys.Monitor) (replicas []Replica, err error) {
	overview, err := server.Jsz(ctx)
	if err != nil {
		return nil, err
	}

	for _, a := range overview.Accounts {
		account, isApp := bus.AppAccountOf(a.Name)
		if !isApp {
			continue
		}
		var details jsz
		err = errors.Join(err, server.Read(ctx, "/jsz?streams=true&raft=true&acc="+a.Name, &details))
		replicas = append(replicas, details.replicasOf(account)...)
	}

	slices.SortFunc(replicas, func(x, y Replica) int { return cmp.Compare(x.FullName(), y.FullName()) })
	return replicas, err
}
