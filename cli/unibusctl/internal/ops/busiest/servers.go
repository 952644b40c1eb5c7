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
	"unibus.internal/bus/access"
	"unibus.internal/bus/sys"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
)

// serverTimeout limits a login at a server, and each page of its list.
const serverTimeout = 5 * time.Second

// Servers asks each server about its own clients. That needs no quorum, no service and no link between the nodes.
type Servers struct {
	conns     map[string]*nats.Conn // by node
	unreached []string              // URLs
	timeout   time.Duration
}

// Dial connects to each server with the operator's key. It fails only if none answers.
func Dial(ctx context.Context, reach nodes.Reach) (*Servers, error) {
	timeout := reach.StepTimeout(serverTimeout)
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	conns, err := nodes.MapConcurrently(reach.NATS, func(url string) (*nats.Conn, error) {
		one := reach
		one.NATS = []string{url}
		return one.DialOps(ctx)
	})
	s := &Servers{conns: map[string]*nats.Conn{}, timeout: timeout}
	for i, nc := range conns {
		switch {
		case nc == nil:
			s.unreached = append(s.unreached, reach.NATS[i])
		case s.conns[nc.ConnectedServerName()] != nil:
			nc.Close()
		default:
			s.conns[nc.ConnectedServerName()] = nc
		}
	}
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

// List returns the clients of users. They have no handles, which only the services know.
func (s *Servers) List(ctx context.Context) (bus.ConnectionList, error) {
	out := bus.ConnectionList{Missing: append([]string{}, s.unreached...)}
	// All at once, or a slow server would distort the rates of the others.
	answers, _ := nodes.MapConcurrently(slices.Sorted(maps.Keys(s.conns)), func(node string) (sys.ConnectionLists, error) {
		return sys.ListNode(ctx, s.conns[node], node, s.timeout), nil
	})
	for _, lists := range answers {
		out.Missing = append(out.Missing, lists.Missing...)
		for _, l := range lists.Whole {
			for _, c := range l.Rows {
				key, err := bus.ParseUserKey(string(c.User))
				isService := len(c.Tags) == 0
				if err == nil && !isService {
					out.Connections = append(out.Connections, describe(l.Node, key, c))
				}
			}
		}
	}
	all := len(s.conns) + len(s.unreached)
	out.Servers = fmt.Sprintf("%d/%d", all-len(out.Missing), all)
	return out, nil
}

func describe(node string, key bus.UserKey, c sys.Connection) bus.ConnectionInfo {
	t := c.Traffic()
	login := access.ReadSession(c.Tags, c.Start, c.IsSuspended()).Login
	return bus.ConnectionInfo{
		Server: node, CID: c.CID, SignPub: key, NKey: key.NKey(), Suspended: c.IsSuspended(),
		Address: net.JoinHostPort(string(c.Host), strconv.Itoa(t.Port)), Since: c.Start.UTC(), LastActivity: t.LastActivity.UTC(),
		Name: clientText(string(c.Name)), Lang: clientText(t.Lang), Version: clientText(t.Version), Subscriptions: t.Subs,
		InMsgs: t.InMsgs, OutMsgs: t.OutMsgs, InBytes: t.InBytes, OutBytes: t.OutBytes, PendingBytes: t.Pending,
		Account: login.Account, Token: login.Token, Instance: login.Workload.Instance,
	}
}

// maxClientText is the length at which the API cuts such texts too.
const maxClientText = 64

// clientText shortens a text that a client has chosen.
func clientText(s string) string {
	s = bus.RedactSecrets(s)
	return strings.ToValidUTF8(s[:min(len(s), maxClientText)], "")
}
