package sys

import (
	"context"
	"encoding/json"
	"errors"
	"time"

	"github.com/nats-io/nats.go"
)

const (
	// membersSubject is the subject on which account CTRL asks all servers for the cluster's members. accounts.conf maps it to
	// $SYS.REQ.SERVER.PING.STATSZ. The services of every release may publish to it, so with an older accounts.conf the request
	// fails at once instead of timing out.
	membersSubject = "unibus.ask.servers.statsz"
	// membersTimeout is the longest wait for the answer of the cluster's leader.
	membersTimeout = time.Second
)

// ErrNoMembers is returned by RequestMembers if the servers use the accounts.conf of an older release, which does not support
// the request.
var ErrNoMembers = errors.New("accounts.conf does not let the services ask for the members of the cluster")

// Members are the servers of a cluster, including dead ones. A server is a member from its first
// start until an operator removes it (RemovePeer).
type Members struct {
	Size  int
	Names []string // nil unless the leader has answered; no other server lists them
}

// RequestMembers asks the servers for the size of the cluster and the names of its servers. nc must be in account CTRL. Only
// the JetStream leader reports the names. If another server first reports a size equal to known, RequestMembers returns at
// once, without names.
func RequestMembers(ctx context.Context, nc *nats.Conn, known int) (Members, error) {
	inbox := nc.NewInbox()
	sub, err := nc.ChanSubscribe(inbox, make(chan *nats.Msg, responseBufferSize))
	if err != nil {
		return Members{}, err
	}
	defer func() { _ = sub.Unsubscribe() }()
	if err := nc.PublishRequest(membersSubject, inbox, nil); err != nil {
		return Members{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, membersTimeout)
	defer cancel()
	var out Members
	for {
		m, err := sub.NextMsgWithContext(ctx)
		switch {
		case errors.Is(err, nats.ErrNoResponders):
			return Members{}, ErrNoMembers
		case err != nil && out.Size > 0: // an election
			return out, nil
		case err != nil:
			return Members{}, err
		}
		members := parseMembers(m.Data)
		if members.Names != nil || members.Size == known { // a server that is just starting may count fewer
			return members, nil
		}
		out.Size = max(out.Size, members.Size)
	}
}

// parseMembers parses one server's STATSZ response. It returns the zero Members if the server does not run JetStream.
func parseMembers(data []byte) Members {
	var a struct {
		Server struct{ Name string }
		Statsz struct {
			JetStream struct {
				Meta struct {
					Leader   string
					Size     int `json:"cluster_size"`
					Replicas []struct{ Name string }
				}
			}
		}
	}
	if json.Unmarshal(data, &a) != nil {
		return Members{}
	}
	meta := a.Statsz.JetStream.Meta
	out := Members{Size: meta.Size}
	if meta.Leader != "" && meta.Leader == a.Server.Name && len(meta.Replicas) > 0 {
		out.Names = []string{meta.Leader}
		for _, r := range meta.Replicas {
			out.Names = append(out.Names, r.Name)
		}
	}
	return out
}
