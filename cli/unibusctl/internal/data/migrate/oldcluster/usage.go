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
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/sys"
)

// This file reads which streams and connections the old cluster really has. It sends only read-only requests.

const (
	requestTimeout = 8 * time.Second
	// quietInterval is how long to wait for another server's response after the last one. The number of servers is
	// unknown, so there is no other way to tell that all have responded.
	quietInterval = time.Second
	// maxConnections is how many connections each server is asked to list.
	maxConnections = 1 << 16

	globalAccount = "$G"
)

// Usage holds the streams and connections of the old cluster that are visible to one login.
type Usage struct {
	Version string // of the server that accepted the login
	Servers int    // how many have responded; 0 if the login may not ask them

	// IsSystem is true if the login belongs to the system account, which sees all accounts. Any other login sees only
	// its own account.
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
	jsapi.StreamInfo
}

// Connection is a client or leaf node connection to the old cluster.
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

// ReadUsage connects to the old cluster, and reads the streams and connections that the login is allowed to see. If
// only one of the two can't be read, the error is recorded in the result instead of being returned.
func (l Login) ReadUsage(ctx context.Context) (Usage, error) {
	nc, err := l.Connect(ctx)
	if err != nil {
		return Usage{}, err
	}
	defer nc.Close()

	// Only the system account can list the streams of all accounts. If that fails, query just the login's own account.
	usage := Usage{Version: nc.ConnectedServerVersion(), User: l.user()}
	systemErr := usage.readAllStreams(ctx, nc)
	usage.IsSystem = systemErr == nil
	connzSubject := "$SYS.REQ.SERVER.PING.CONNZ"
	if !usage.IsSystem {
		connzSubject = "$SYS.REQ.ACCOUNT.PING.CONNZ"
		usage.StreamsErr = usage.readAccountStreams(ctx, nc)
	}
	usage.ConnectionsErr = usage.readConnections(ctx, nc, connzSubject)

	if usage.StreamsErr != nil && usage.ConnectionsErr != nil && ctx.Err() == nil {
		return usage, bus.E(bus.Invalid, "cannot inspect the old cluster: the login to %s sees neither streams nor connections: %w", l, usage.StreamsErr).
			WithHint("use --from with a user of the system account, or with one whose permissions are unrestricted")
	}
	return usage, ctx.Err()
}

// AccountName returns the name of the login's account. It returns "" if the server doesn't report the account, or if
// the account has no human-chosen name, like the global account and the accounts in operator mode.
func (l Login) AccountName(ctx context.Context) string {
	const timeout = 2 * time.Second
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	// Use a separate connection, because a rejected request would remain in the connection's LastError.
	nc, err := l.Connect(ctx)
	if err != nil {
		return ""
	}
	defer nc.Close()

	// Ask the servers about this very connection. Client IDs are per server, so only the connected server's response
	// counts. If the request fails, name stays empty.
	clientID, _ := nc.GetClientID() // without an ID, the server lists all of the account's connections
	name := ""
	_ = request(ctx, nc, "$SYS.REQ.ACCOUNT.PING.CONNZ", fmt.Sprintf(`{"auth":true,"cid":%d}`, clientID), func(data []byte) (isValid, isLast bool) {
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

// readAllStreams adds the streams of every account to u.Streams. It fails unless nc is logged in to the system account.
func (u *Usage) readAllStreams(ctx context.Context, nc *nats.Conn) error {
	request := sys.JszRequest{AllAccounts: true, Streams: true, Configs: true}
	responses, err := requestAllServers[sys.Jsz](ctx, nc, request.To("$SYS.REQ.SERVER.PING.JSZ"))

	// Each server reports its own replica of a stream. Merge the replicas, and keep the highest counts.
	streamIndex := map[[2]string]int{} // account and stream name -> index in u.Streams
	for _, response := range responses {
		for _, account := range response.Accounts {
			for _, s := range account.Streams {
				key := [2]string{account.ID, s.Config.Name}
				if i, isDuplicate := streamIndex[key]; isDuplicate {
					state := &u.Streams[i].State
					state.Bytes = max(state.Bytes, s.State.Bytes)
					state.Consumers = max(state.Consumers, s.State.Consumers)
					continue
				}
				streamIndex[key] = len(u.Streams)
				u.Streams = append(u.Streams, Stream{Account: account.ID, StreamInfo: s.StreamInfo})
			}
		}
	}
	return err
}

// readAccountStreams adds the streams of nc's account to u.Streams, one page at a time. An account without JetStream
// has no streams, which is not an error.
func (u *Usage) readAccountStreams(ctx context.Context, nc *nats.Conn) error {
	const notEnabled, notEnabledForAccount = 10076, 10039 // JetStream API error codes
	for {
		var page struct {
			Error   *jsapi.Error `json:"error"`
			Total   int          `json:"total"`
			Streams []Stream     `json:"streams"`
			Missing []string     `json:"missing"`
		}
		err := request(ctx, nc, "$JS.API.STREAM.LIST", fmt.Sprintf(`{"offset":%d}`, len(u.Streams)), func(data []byte) (isValid, isLast bool) {
			// Accept only a response whose type is that of the JetStream API, because an application may respond too.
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

// readConnections sends a CONNZ request to subject, and adds every server's connections to u.Connections. It also sets
// u.Servers to the number of servers that responded, and u.Account to the login's account.
func (u *Usage) readConnections(ctx context.Context, nc *nats.Conn, subject string) error {
	type connz struct {
		Connections []Connection `json:"connections"`
	}
	body := fmt.Sprintf(`{"auth":true,"subscriptions":true,"limit":%d}`, maxConnections)
	responses, err := requestAllServers[connz](ctx, nc, sys.Request{Subject: subject, Body: body})
	u.Servers = len(responses)

	for _, response := range responses {
		for _, c := range response.Connections {
			c.Account = cmp.Or(c.Account, globalAccount)
			if c.Name == ConnectionName { // unibusctl's own connection reveals the login's account
				u.Account = c.Account
			} else {
				u.Connections = append(u.Connections, c)
			}
		}
	}
	return err
}

// requestAllServers sends a system request, and returns the "data" field of the response from each server.
func requestAllServers[T any](ctx context.Context, nc *nats.Conn, r sys.Request) (results []T, err error) {
	var seenServerIDs []string
	err = request(ctx, nc, r.Subject, r.Body, func(data []byte) (isValid, isLast bool) {
		var response sys.Response[T]
		isValid = json.Unmarshal(data, &response) == nil && response.Data != nil && response.Server.ID != ""
		if isValid && !slices.Contains(seenServerIDs, response.Server.ID) {
			seenServerIDs = append(seenServerIDs, response.Server.ID)
			results = append(results, *response.Data)
		}
		return isValid, false // never the last: the number of servers is unknown
	})
	return results, err
}

// request publishes a request and passes each response to handle, until handle reports the last response or no more
// arrive. An application that subscribes to all subjects may respond too, so handle also reports whether a response is
// valid. request returns an error if there is no valid response.
func request(ctx context.Context, nc *nats.Conn, subject, body string, handle func(data []byte) (isValid, isLast bool)) error {
	previousErr := nc.LastError()
	replies, err := sys.Ask(nc, sys.Request{Subject: subject, Body: body})
	if err != nil {
		return err
	}
	defer replies.Close()

	if err := nc.FlushTimeout(requestTimeout); err != nil {
		return err
	}

	// The server reports a permission violation asynchronously, so look for a new one after the flush.
	if lastErr := nc.LastError(); errors.Is(lastErr, nats.ErrPermissionViolation) && !errors.Is(previousErr, lastErr) {
		return fmt.Errorf("its permissions allow no request to %s", subject)
	}

	deadline := time.Now().Add(requestTimeout)
	hasValidResponse := false
	for {
		waitCtx, cancel := context.WithDeadline(ctx, deadline)
		data, err := replies.Next(waitCtx)
		cancel()
		switch {
		case err != nil && hasValidResponse:
			return ctx.Err() // nil unless the caller canceled: silence just means that all servers have responded
		case err != nil:
			return fmt.Errorf("no response to %s: %w", subject, err)
		}

		isValid, isLast := handle(data)
		if isValid && isLast {
			return nil
		}
		if isValid {
			hasValidResponse = true
			deadline = time.Now().Add(quietInterval)
		}
	}
}
