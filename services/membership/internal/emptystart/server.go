package emptystart

import (
	"context"
	"fmt"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/sys"
	"unibus.internal/internal/monitoring"
)

// This file reads the local server's monitoring port.

// Group is a Raft group, as the local server sees it.
type Group struct {
	Name   string `json:"raft_group"` // empty with one replica
	Leader string `json:"leader"`
	Peers  []struct {
		Name      string `json:"name"`
		IsCurrent bool   `json:"current"` // only the leader knows
	} `json:"replicas"`
	Desired *struct{} `json:"desired"` // set while the group gains or loses a node
}

// Stream is the local replica of a stream.
type Stream struct {
	Account bus.AppAccount `json:"-"`
	Name    string         `json:"name"`
	Created time.Time      `json:"created"`
	Group   Group          `json:"cluster"`
	Config  struct {
		Retention string `json:"retention"`
		Storage   string `json:"storage"`
		Replicas  int    `json:"num_replicas"`
	} `json:"config"`
	State struct {
		LastSeq uint64 `json:"last_seq"`
		Bytes   uint64 `json:"bytes"`
	} `json:"state"`
	Consumers []struct {
		Name  string `json:"name"`
		Group Group  `json:"cluster"`
	} `json:"consumer_detail"`
}

// ID returns ACCOUNT/STREAM.
func (s Stream) ID() string { return bus.AppStream{Account: s.Account, Name: s.Name}.FullName() }

// isMoving reports whether the replica may still lack consumers, which follow their stream to a new node.
func (s Stream) isMoving() bool { return s.Group.Desired != nil }

// readAppAccounts returns the application accounts of the server.
func readAppAccounts(ctx context.Context, server *sys.Monitor) (accounts []bus.AppAccount, err error) {
	all, err := server.Jsz(ctx)
	for _, a := range all.Accounts {
		if account, isApp := bus.AppAccountOf(a.Name); isApp {
			accounts = append(accounts, account)
		}
	}
	return accounts, err
}

func readStreams(ctx context.Context, server *sys.Monitor, natsAccount string) ([]Stream, error) {
	var j struct {
		Accounts []struct {
			Streams []Stream `json:"stream_detail"`
		} `json:"account_details"`
	}
	if err := monitoring.Get(ctx, server, "/jsz?streams=true&consumers=true&config=true&acc="+natsAccount, &j); err != nil {
		return nil, err
	}
	if len(j.Accounts) != 1 {
		return nil, fmt.Errorf("the server does not list the account %s", natsAccount)
	}
	return j.Accounts[0].Streams, nil
}

// readInterestStreams returns the interest streams that have several replicas, by ID.
func readInterestStreams(ctx context.Context, server *sys.Monitor, accounts []bus.AppAccount) (map[string]Stream, error) {
	byID := map[string]Stream{}
	for _, account := range accounts {
		streams, err := readStreams(ctx, server, account.NATSAccount())
		if err != nil {
			return nil, err
		}
		for _, s := range streams {
			if s.Config.Retention == "interest" && s.Config.Replicas > 1 {
				s.Account = account
				byID[s.ID()] = s
			}
		}
	}
	return byID, nil
}

// hasControlReplica reports whether the server has been given its share of the streams. The successor of a forgotten node first
// follows the list of streams without any, for up to five minutes. Then all are assigned to it in one step, and the end of any move
// comes after that step.
func hasControlReplica(ctx context.Context, server *sys.Monitor) bool {
	streams, _ := readStreams(ctx, server, "CTRL") // the next reading tries again
	return slices.ContainsFunc(streams, func(s Stream) bool { return !s.isMoving() })
}

// metaState is how far the server has got with the Raft log that lists all streams and consumers.
type metaState struct {
	Leader       string `json:"leader"`
	IsCatchingUp bool   `json:"catching_up"`
	IsObserver   bool   `json:"observer"` // the server is shutting down
	Size         int    `json:"size"`
	Last         uint64 `json:"pindex"`
	Applied      uint64 `json:"applied"`
	isIdle       bool   // it neither applies an entry, nor has one waiting
}

func (m metaState) isFollowing() bool {
	return m.Leader != "" && m.Last > 0 && !m.IsCatchingUp && !m.IsObserver
}

// hasMadeAll reports whether the server has made all streams and consumers that it knew at an earlier reading.
//
// Its /healthz cannot tell: during a catch-up it calls entries applied that it has only collected, and it makes them in one step at
// the end. That step is over when the queue is idle, or when a later entry has been applied.
func (m metaState) hasMadeAll(earlier metaState) bool {
	hasDrained := m.isIdle && m.Applied >= earlier.Last
	return earlier.isFollowing() && m.isFollowing() && (hasDrained || m.Applied > earlier.Last)
}

func readMeta(ctx context.Context, server *sys.Monitor) (metaState, error) {
	var groups map[string]map[string]metaState
	if err := monitoring.Get(ctx, server, "/raftz?acc=SYS&group=_meta_", &groups); err != nil {
		return metaState{}, err
	}
	var queues map[string]struct {
		Pending    int `json:"pending"`
		InProgress int `json:"in_progress"`
	}
	err := monitoring.Get(ctx, server, "/ipqueuesz?all=true&queues=_meta_", &queues)
	m := groups["SYS"]["_meta_"]
	queue, isListed := queues["[ACC:SYS] RAFT '_meta_' committedEntry"]
	m.isIdle = isListed && queue.Pending+queue.InProgress == 0
	return m, err
}
