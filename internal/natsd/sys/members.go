package sys

import (
	"context"
	"encoding/json"
	"time"

	"github.com/nats-io/nats.go"
)

const (
	// membersSubject is the subject on which account CTRL asks all servers for the cluster's members. accounts.conf maps it to
	// $SYS.REQ.SERVER.PING.STATSZ.
	membersSubject = "unibus.ask.servers.statsz"
	// membersTimeout is the longest wait for the answer of the cluster's leader.
	membersTimeout = time.Second
)

// Members are the servers of a cluster, including dead ones. A server is a member from its first
// start until an operator removes it (RemovePeer).
type Members struct {
	Size  int
	Names []string // nil unless the leader has answered; no other server lists them
}

// RequestMembers asks the servers for the size of the cluster and the names of its servers. nc must be in the
// control-plane account, CTRL. Only the JetStream leader reports the names.
//
// expectedSize is the number of servers that the caller already knows. If another server first reports that size, the
// caller is missing none, so RequestMembers returns immediately, without names.
func RequestMembers(ctx context.Context, nc *nats.Conn, expectedSize int) (Members, error) {
	replies, err := Ask(nc, Request{Subject: membersSubject})
	if err != nil {
		return Members{}, err
	}
	defer replies.Close()

	ctx, cancel := context.WithTimeout(ctx, membersTimeout)
	defer cancel()
	var largest Members
	for {
		data, err := replies.Next(ctx)
		switch {
		case err != nil && largest.Size > 0: // no leader answered, as during an election, so return only the size
			return largest, nil
		case err != nil:
			return Members{}, err
		}

		members := parseMembers(data)
		if members.Names != nil || members.Size == expectedSize {
			return members, nil
		}
		largest.Size = max(largest.Size, members.Size) // a server that is just starting may count fewer
	}
}

// parseMembers extracts the cluster's size from one server's STATSZ response, and also the servers' names if that
// server is the JetStream leader. It returns the zero Members if the server doesn't run JetStream.
func parseMembers(data []byte) Members {
	var response struct {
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
	if json.Unmarshal(data, &response) != nil {
		return Members{}
	}

	meta := response.Statsz.JetStream.Meta
	members := Members{Size: meta.Size}
	if meta.Leader != "" && meta.Leader == response.Server.Name && len(meta.Replicas) > 0 {
		members.Names = []string{meta.Leader}
		for _, r := range meta.Replicas {
			members.Names = append(members.Names, r.Name)
		}
	}
	return members
}
