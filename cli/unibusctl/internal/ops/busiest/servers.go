package busiest

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/natsd/sys"
)

// serverTimeout limits the login to a server, and the request for each page of its connection list.
const serverTimeout = 5 * time.Second

// Servers asks each server about its own clients. That needs no quorum, no service and no link between the nodes.
type Servers struct {
	conns     map[string]*nats.Conn // by node
	unreached []string              // URLs
	timeout   time.Duration
}

// Dial connects to each server in reach separately, with the operator's key. It fails only if no server can be reached.
func Dial(ctx context.Context, reach nodes.Reach) (*Servers, error) {
	timeout := reach.StepTimeout(serverTimeout)
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	conns, err := nodes.MapConcurrently(reach.NATS, func(url string) (*nats.Conn, error) {
		singleServer := reach
		singleServer.NATS = []string{url}
		return singleServer.DialOps(ctx)
	})

	s := &Servers{conns: map[string]*nats.Conn{}, timeout: timeout}
	for i, nc := range conns {
		switch {
		case nc == nil:
			s.unreached = append(s.unreached, reach.NATS[i])
		case s.conns[nc.ConnectedServerName()] != nil: // two URLs lead to the same server
			nc.Close()
		default:
			s.conns[nc.ConnectedServerName()] = nc
		}
	}

	// If no server was reached, report just the first of the joined errors.
	if first := new(bus.Error); len(s.conns) == 0 && errors.As(err, &first) {
		return nil, first
	}
	if len(s.conns) == 0 {
		return nil, err
	}
	return s, nil
}

// Close closes all connections.
func (s *Servers) Close() {
	for _, nc := range s.conns {
		nc.Close()
	}
}

// List returns the users' connections on all servers. Their usernames are left empty, because only the services know
// those. Servers that didn't respond are listed in the result's Missing field, and the error is always nil.
func (s *Servers) List(ctx context.Context) (bus.ConnectionList, error) {
	result := bus.ConnectionList{Missing: append([]string{}, s.unreached...)}
	// Query the servers concurrently, or a slow one would distort the rates of the others.
	responses, _ := nodes.MapConcurrently(slices.Sorted(maps.Keys(s.conns)), func(node string) (sys.ConnectionLists, error) {
		return sys.ListNode(ctx, s.conns[node], node, s.timeout), nil
	})

	for _, lists := range responses {
		result.Missing = append(result.Missing, lists.Missing...)
		for _, serverList := range lists.Whole { // the lists of which every page has arrived
			for _, conn := range serverList.Rows {
				key, err := bus.ParseUserKey(string(conn.User))
				isService := len(conn.Tags) == 0 // the auth service tags each user's connection
				if err == nil && !isService {
					result.Connections = append(result.Connections, connectionInfo(serverList.Node, key, conn))
				}
			}
		}
	}

	serverCount := len(s.conns) + len(s.unreached)
	result.Servers = fmt.Sprintf("%d/%d", serverCount-len(result.Missing), serverCount)
	return result, nil
}

// connectionInfo converts a connection that node's server reported for the user key into the API's format.
func connectionInfo(node string, key bus.UserKey, c sys.Connection) bus.ConnectionInfo {
	traffic := c.Traffic()

	// The auth service records how the user logged in in the connection's tags.
	login := access.ReadSession(c.Tags, c.Start, c.IsSuspended()).Login
	return bus.ConnectionInfo{
		Server: node, CID: c.CID, SignPub: key, NKey: key.NKey(), Suspended: c.IsSuspended(),
		Address: net.JoinHostPort(string(c.Host), strconv.Itoa(traffic.Port)), Since: c.Start.UTC(), LastActivity: traffic.LastActivity.UTC(),
		Name: sanitizeClientText(string(c.Name)), Lang: sanitizeClientText(traffic.Lang), Version: sanitizeClientText(traffic.Version), Subscriptions: traffic.Subs,
		InMsgs: traffic.InMsgs, OutMsgs: traffic.OutMsgs, InBytes: traffic.InBytes, OutBytes: traffic.OutBytes, PendingBytes: traffic.Pending,
		Account: login.Account, Token: login.Token, Instance: login.Workload.Instance,
	}
}

// maxClientText is the maximum length of a client-chosen string. The API applies the same limit.
const maxClientText = 64

// sanitizeClientText redacts secrets in a string that a client has chosen, and truncates it.
func sanitizeClientText(s string) string {
	s = bus.RedactSecrets(s)
	return strings.ToValidUTF8(s[:min(len(s), maxClientText)], "")
}
