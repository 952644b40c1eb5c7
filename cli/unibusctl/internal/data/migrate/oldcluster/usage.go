package oldcluster

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/internal/jsapi"
)

// This file reads what the old cluster's programs really use. It only sends requests that change nothing.

const (
	requestTimeout = 8 * time.Second
	// quietInterval ends the wait for further servers after a response. Nothing says how many there are.
	quietInterval = time.Second
	// maxConnections is how many connections each server is asked to list.
	maxConnections = 1 << 16

	globalAccount = "$G"
)

// Usage is what one login has seen of the old cluster.
type Usage struct {
	Version string // of the server that took the login
	Servers int    // how many have responded; 0 if the login may not ask them

	// IsSystem says that the login is one of the system account, which sees all accounts. Any other login sees
	// only its own account.
	IsSystem bool
	// Account is the name of the login's account, as the servers call it. It is empty if they do not say; the
	// account may then be found through User.
	Account string
	User    string // the login's user name or public key, if it has one; never print it, since a name may be a token

	Streams     []Stream
	Connections []Connection

	// StreamsErr and ConnectionsErr say why the streams or the connections are unknown.
	StreamsErr     error
	ConnectionsErr error
}

// Stream is a stream, bucket or object store.
type Stream struct {
	Account string `json:"-"` // set for a login of the system account
	Config  struct {
		Name      string          `json:"name"`
		Subjects  []string        `json:"subjects"`
		Storage   string          `json:"storage"`
		Replicas  int             `json:"num_replicas"`
		MaxBytes  int64           `json:"max_bytes"`
		Persist   string          `json:"persist_mode"`
		Placement *Placement      `json:"placement"`
		Mirror    *jsapi.Origin   `json:"mirror"`
		Sources   []*jsapi.Origin `json:"sources"`
	} `json:"config"`
	State jsapi.StreamState `json:"state"`
}

// Placement ties a stream to some servers.
type Placement struct {
	Cluster string   `json:"cluster"`
	Tags    []string `json:"tags"`
}

// Connection is a connection of a program or of a leaf node.
type Connection struct {
	Account string `json:"account"`
	// User is a user's name or public key. Older servers put a token here, so it may be compared, and never printed.
	User          string   `json:"authorized_user"`
	Name          string   `json:"name"`
	Kind          string   `json:"kind"`        // Client or Leafnode
	Type          string   `json:"type"`        // nats, websocket or mqtt
	TLSVersion    string   `json:"tls_version"` // empty without TLS
	Subscriptions []string `json:"subscriptions_list"`
}

// ReadUsage logs in, and reads the streams and connections that the login may see.
func (l Login) ReadUsage(ctx context.Context) (Usage, error) {
	nc, err := l.Connect(ctx)
	if err != nil {
		return Usage{}, err
	}
	defer nc.Close()
	u := Usage{Version: nc.ConnectedServerVersion(), User: l.user()}
	connz := "$SYS.REQ.SERVER.PING.CONNZ"
	if u.IsSystem = u.readAllStreams(ctx, nc) == nil; !u.IsSystem {
		connz = "$SYS.REQ.ACCOUNT.PING.CONNZ"
		u.StreamsErr = u.readOwnStreams(ctx, nc)
	}
	u.ConnectionsErr = u.readConnections(ctx, nc, connz)
	if u.StreamsErr != nil && u.ConnectionsErr != nil && ctx.Err() == nil {
		return u, bus.E(bus.Invalid, "cannot inspect the old cluster: the login to %s sees neither streams nor connections: %w", l, u.StreamsErr).
			WithHint("use --from with a user of the system account, or with one whose permissions are unrestricted")
	}
	return u, ctx.Err()
}

// AccountName returns the name of the login's account. It is empty if the server does not say, or if the account has no name that a
// person has chosen: the global account, or one of operator mode.
func (l Login) AccountName(ctx context.Context) string {
	const timeout = 2 * time.Second
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	nc, err := l.Connect(ctx) // a separate connection, because a refused request would remain its last error
	if err != nil {
		return ""
	}
	defer nc.Close()
	id, _ := nc.GetClientID() // without one, the server lists all connections of the account
	name := ""
	_ = request(ctx, nc, "$SYS.REQ.ACCOUNT.PING.CONNZ", fmt.Sprintf(`{"auth":true,"cid":%d}`, id), func(data []byte) (isValid, isLast bool) {
		var response struct {
			Server struct{ ID string }
			Data   struct{ Connections []Connection }
		}
		isValid = json.Unmarshal(data, &response) == nil && response.Server.ID == nc.ConnectedServerId()
		if isValid && len(response.Data.Connections) > 0 {
			name = response.Data.Connections[0].Account
		}
		return isValid, true
	})
	if name == globalAccount || nkeys.IsValidPublicAccountKey(name) {
		return ""
	}
	return name
}

func (u *Usage) readAllStreams(ctx context.Context, nc *nats.Conn) error {
	type jsz struct {
		Accounts []struct {
			ID      string   `json:"id"`
			Streams []Stream `json:"stream_detail"`
		} `json:"account_details"`
	}
	pages, err := askServers[jsz](ctx, nc, "$SYS.REQ.SERVER.PING.JSZ", `{"accounts":true,"streams":true,"config":true}`)
	seen := map[[2]string]int{}
	for _, page := range pages {
		for _, account := range page.Accounts {
			for _, s := range account.Streams {
				s.Account = account.ID
				key := [2]string{s.Account, s.Config.Name}
				if i, isReplica := seen[key]; isReplica {
					state := &u.Streams[i].State
					state.Bytes = max(state.Bytes, s.State.Bytes)
					state.Consumers = max(state.Consumers, s.State.Consumers)
					continue
				}
				seen[key] = len(u.Streams)
				u.Streams = append(u.Streams, s)
			}
		}
	}
	return err
}

func (u *Usage) readOwnStreams(ctx context.Context, nc *nats.Conn) error {
	const notEnabled, notEnabledForAccount = 10076, 10039
	for {
		var page struct {
			Error   *jsapi.Error `json:"error"`
			Total   int          `json:"total"`
			Streams []Stream     `json:"streams"`
			Missing []string     `json:"missing"`
		}
		err := request(ctx, nc, "$JS.API.STREAM.LIST", fmt.Sprintf(`{"offset":%d}`, len(u.Streams)), func(data []byte) (isValid, isLast bool) {
			return strings.Contains(string(data), "io.nats.jetstream.api") && json.Unmarshal(data, &page) == nil, true
		})
		switch {
		case errors.Is(err, nats.ErrNoResponders): // a server without JetStream
			return nil
		case err != nil:
			return err
		case page.Error != nil && (page.Error.ErrCode == notEnabled || page.Error.ErrCode == notEnabledForAccount):
			return nil
		case page.Error != nil:
			return errors.New(page.Error.Description)
		case len(page.Missing) > 0:
			return fmt.Errorf("these streams do not respond: %s", strings.Join(page.Missing, " "))
		}
		u.Streams = append(u.Streams, page.Streams...)
		if len(page.Streams) == 0 || len(u.Streams) >= page.Total {
			return nil
		}
	}
}

func (u *Usage) readConnections(ctx context.Context, nc *nats.Conn, subject string) error {
	type connz struct {
		Connections []Connection `json:"connections"`
	}
	pages, err := askServers[connz](ctx, nc, subject, fmt.Sprintf(`{"auth":true,"subscriptions":true,"limit":%d}`, maxConnections))
	u.Servers = len(pages)
	for _, page := range pages {
		for _, c := range page.Connections {
			c.Account = cmp.Or(c.Account, globalAccount)
			if c.Name == ConnectionName {
				u.Account = c.Account
			} else {
				u.Connections = append(u.Connections, c)
			}
		}
	}
	return err
}

// askServers returns the data in the response of each server.
func askServers[T any](ctx context.Context, nc *nats.Conn, subject, body string) (pages []T, err error) {
	var servers []string
	err = request(ctx, nc, subject, body, func(data []byte) (isValid, isLast bool) {
		var response struct {
			Server struct {
				ID string `json:"id"`
			} `json:"server"`
			Data *T `json:"data"`
		}
		isValid = json.Unmarshal(data, &response) == nil && response.Data != nil && response.Server.ID != ""
		if isValid && !slices.Contains(servers, response.Server.ID) {
			servers = append(servers, response.Server.ID)
			pages = append(pages, *response.Data)
		}
		return isValid, false
	})
	return pages, err
}

// request passes the responses to take, until take reports the last response or no more arrive. A program that subscribes to all
// subjects may respond too, so take also says whether a response is valid. Without a valid response, request returns an error.
func request(ctx context.Context, nc *nats.Conn, subject, body string, take func(data []byte) (isValid, isLast bool)) error {
	earlier := nc.LastError()
	inbox := nc.NewInbox()
	sub, err := nc.SubscribeSync(inbox)
	if err != nil {
		return err
	}
	defer sub.Unsubscribe() //nolint:errcheck // it ends with the connection at the latest
	if err := errors.Join(nc.PublishRequest(subject, inbox, []byte(body)), nc.FlushTimeout(requestTimeout)); err != nil {
		return err
	}
	if refusal := nc.LastError(); errors.Is(refusal, nats.ErrPermissionViolation) && !errors.Is(earlier, refusal) {
		return fmt.Errorf("its permissions allow no request to %s", subject)
	}
	deadline := time.Now().Add(requestTimeout)
	hasValid := false
	for {
		wait, cancel := context.WithDeadline(ctx, deadline)
		msg, err := sub.NextMsgWithContext(wait)
		cancel()
		switch {
		case err != nil && hasValid:
			return ctx.Err()
		case err != nil:
			return fmt.Errorf("no response to %s: %w", subject, err)
		}
		isValid, isLast := take(msg.Data)
		if isValid && isLast {
			return nil
		}
		if isValid {
			hasValid = true
			deadline = time.Now().Add(quietInterval)
		}
	}
}
