package sys

import (
	"context"
	"encoding/json"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/natsd/jsapi"
)

// Jsz is a server's report about JetStream and its own replicas. The server gives the same answer on its monitoring port
// and in the system account (nats-server monitor.go, JSInfo).
type Jsz struct {
	ServerID        string    `json:"server_id"` // changes with each start
	Now             time.Time `json:"now"`       // by the server's clock
	IsDisabled      bool      `json:"disabled"`  // the server runs without JetStream
	ReservedStorage uint64    `json:"reserved_storage"`
	Config          struct {
		MaxStorage int64  `json:"max_storage"`
		Directory  string `json:"store_dir"`
	} `json:"config"`
	API struct {
		Errors uint64 `json:"errors"`
	} `json:"api"`
	Meta *struct { // nil without a cluster
		Leader string `json:"leader"`
		Size   int    `json:"cluster_size"`
	} `json:"meta_cluster"`
	Accounts []JszAccount `json:"account_details"`
}

// JszAccount is an account that uses JetStream.
type JszAccount struct {
	Name string `json:"name"`
	ID   string `json:"id"` // the public key in operator mode, and otherwise the name
	// Storage and Memory are the bytes in the replicas on all servers, as far as this one has heard.
	Storage uint64      `json:"storage"`
	Memory  uint64      `json:"memory"`
	Streams []JszStream `json:"stream_detail"`
}

// JszStream is a server's own replica of a stream. The [JszRequest] decides which fields are set.
type JszStream struct {
	jsapi.StreamInfo
	Name string `json:"name"`
	// RaftGroup names the stream's Raft group. Unlike Cluster.Group, it is set even for a stream with one replica, and
	// while the group does not run. It changes when the stream is recreated.
	RaftGroup string               `json:"stream_raft_group"`
	Consumers []jsapi.ConsumerInfo `json:"consumer_detail"`
}

// ReplicaState describes the content of one server's replica of a stream.
type ReplicaState struct {
	Messages uint64 `json:"messages"`
	FirstSeq uint64 `json:"first_seq"`
	LastSeq  uint64 `json:"last_seq"`
	// IsStateRoom is true if the stream belongs to a state room or a job room. These rooms remove messages from the
	// middle of the stream, so FirstSeq can jump.
	IsStateRoom bool `json:"state_room,omitempty"`
	// Expires is true if the replica has messages, and removes them at a maximum age.
	Expires bool `json:"expires,omitempty"`
	// IsOverdue is true if the replica still holds a message that has expired. After a server has copied or replayed
	// old messages into an empty replica, it may first look for expired ones a whole retention period later.
	IsOverdue bool `json:"overdue,omitempty"`
	// IsBehind is true if the server says that the replica is not current, so its counts may be those of any
	// earlier moment. [Jsz.Replicas] cannot know that; a caller who has asked [Monitor.StoreFaults] sets it.
	IsBehind bool `json:"behind,omitempty"`
}

// JszRequest selects what a [Jsz] includes.
type JszRequest struct {
	Account     string `json:"account,omitempty"` // as nats-server calls it; empty for all accounts
	AllAccounts bool   `json:"accounts,omitempty"`
	MaxAccounts int    `json:"limit,omitempty"` // 0: the server's default
	Streams     bool   `json:"streams,omitempty"`
	Consumers   bool   `json:"consumer,omitempty"`
	RaftGroups  bool   `json:"raft,omitempty"` // sets JszStream.RaftGroup
	// Configs includes the configurations of streams and consumers, which applications can make as large as they like.
	Configs bool `json:"config,omitempty"`
}

// To returns r as a system request on subject.
func (r JszRequest) To(subject string) Request {
	body, _ := json.Marshal(r) // it has only strings, numbers and booleans
	return Request{subject, string(body)}
}

// Path returns r as a path of the monitoring port.
func (r JszRequest) Path() string {
	query := url.Values{}
	if r.Account != "" {
		query.Set("acc", r.Account)
	}
	if r.MaxAccounts > 0 {
		query.Set("limit", strconv.Itoa(r.MaxAccounts))
	}
	for option, isSet := range map[string]bool{
		"accounts": r.AllAccounts, "streams": r.Streams, "consumers": r.Consumers, "raft": r.RaftGroups, "config": r.Configs,
	} {
		if isSet {
			query.Set(option, "true")
		}
	}
	return "/jsz?" + query.Encode()
}

// StreamsOf returns the server's replicas of the streams in a NATS account.
func (j *Jsz) StreamsOf(account string) []JszStream {
	for _, a := range j.Accounts {
		if a.Name == account {
			return a.Streams
		}
	}
	return nil
}

// maxExpiryDelay is how long an expired message may stay on a healthy server, which looks for such messages at most every 250 ms.
const maxExpiryDelay = time.Second

// Replicas returns the state of the server's own replicas, by stream name. It is empty unless j was requested with streams.
// It leaves application accounts out. The names of all other streams are unique across accounts.
func (j *Jsz) Replicas() map[string]ReplicaState {
	replicas := map[string]ReplicaState{}
	for _, a := range j.Accounts {
		if _, isApp := bus.AppAccountOf(a.Name); isApp {
			continue
		}
		for _, s := range a.Streams {
			state := s.Counts()
			state.IsStateRoom = s.isStateOrJobRoom()

			// For a stream with a maximum age, note whether its oldest message should have expired a while ago.
			if s.Config.MaxAge > 0 && s.State.Messages > 0 {
				expiry := s.State.FirstTime.Add(s.Config.MaxAge)
				state.Expires = true
				state.IsOverdue = j.Now.Sub(expiry) > maxExpiryDelay
			}
			replicas[s.Name] = state
		}
	}
	return replicas
}

// LocalStorage returns the bytes in the server's own replicas of the account's streams. It needs [Monitor.JszStreams].
func (a JszAccount) LocalStorage() (bytes uint64) {
	for _, s := range a.Streams {
		bytes += s.Bytes()
	}
	return bytes
}

// FullName returns ACCOUNT/STREAM for a stream of an application account, and the plain name for any other stream.
func (a JszAccount) FullName(stream string) string {
	if account, isApp := bus.AppAccountOf(a.Name); isApp {
		return bus.AppStream{Account: account, Name: stream}.FullName()
	}
	return stream
}

// Counts returns the replica's number of messages and its sequence numbers. The other fields are not set.
func (s JszStream) Counts() ReplicaState {
	return ReplicaState{Messages: s.State.Messages, FirstSeq: s.State.FirstSeq, LastSeq: s.State.LastSeq}
}

// Bytes returns the size of the replica's messages.
func (s JszStream) Bytes() uint64 { return uint64(max(0, s.State.Bytes)) }

// isStateOrJobRoom reports whether s belongs to a room that deletes messages from the middle of its stream. Each of the
// two kinds is recognized by a setting that ordinary rooms don't have:
//   - A state room replaces the previous message on a subject. It has MaxPerSubject 1.
//   - A job room deletes each job when it is done. It has the discard policy "new".
func (s JszStream) isStateOrJobRoom() bool {
	isRoom := strings.HasPrefix(s.Name, protocol.RoomStream(""))
	return isRoom && (s.Config.MaxPerSubject == 1 || s.Config.Discard == "new")
}

// memoryGroupPattern matches the Raft group of a memory stream (nats-server jetstream_cluster.go, groupName). A stream
// cannot change its kind of storage.
var memoryGroupPattern = regexp.MustCompile(`^S-R[0-9]+M-`)

// IsInMemory reports whether the stream has no files. It needs [JszRequest.RaftGroups], but not the configuration.
func (s JszStream) IsInMemory() bool { return memoryGroupPattern.MatchString(s.RaftGroup) }

// Jsz reads /jsz with accounts, without streams.
func (m *Monitor) Jsz(ctx context.Context) (Jsz, error) {
	return m.pollJsz(ctx, JszRequest{AllAccounts: true})
}

// JszStreams reads /jsz for unibus's own accounts, BUS and CTRL, including their streams. It leaves out application
// accounts, because their streams may have the same names as unibus's, any number of replicas, and configurations that
// exceed the maximum response size.
func (m *Monitor) JszStreams(ctx context.Context) (Jsz, error) {
	j, err := m.pollJsz(ctx, JszRequest{Account: UserAccount, Streams: true, Configs: true})
	if err != nil {
		return j, err
	}
	control, err := m.pollJsz(ctx, JszRequest{Account: "CTRL", Streams: true, Configs: true})
	if err != nil {
		return j, err
	}
	j.Accounts = append(j.Accounts, control.Accounts...)
	return j, nil
}

// Streams returns the local server's replica of each stream in account, with its configuration. It returns nil if the
// server doesn't list the account.
func (m *Monitor) Streams(ctx context.Context, account string) ([]JszStream, error) {
	j, err := m.pollJsz(ctx, JszRequest{Account: account, Streams: true, Configs: true})
	if err != nil || len(j.Accounts) != 1 {
		return nil, err
	}
	return j.Accounts[0].Streams, nil
}

// RawStreams returns the local server's replica of each stream in account as raw JSON, for decoding into the stream info
// of nats.go. It returns nil if the server doesn't list the account.
func (m *Monitor) RawStreams(ctx context.Context, account string) ([]json.RawMessage, error) {
	var j struct {
		Accounts []struct {
			Streams []json.RawMessage `json:"stream_detail"`
		} `json:"account_details"`
	}
	request := JszRequest{Account: account, Streams: true, Configs: true}
	if err := m.ReadAtMost(ctx, request.Path(), maxPolledBytes, &j); err != nil || len(j.Accounts) != 1 {
		return nil, err
	}
	return j.Accounts[0].Streams, nil
}

// ReadJsz reads /jsz. It accepts far larger responses than the methods above.
func (m *Monitor) ReadJsz(ctx context.Context, request JszRequest) (j Jsz, err error) {
	err = m.Read(ctx, request.Path(), &j)
	return j, err
}

func (m *Monitor) pollJsz(ctx context.Context, request JszRequest) (j Jsz, err error) {
	err = m.ReadAtMost(ctx, request.Path(), maxPolledBytes, &j)
	return j, err
}

// Jsz sends a JSZ request to all servers, and returns the responses of s.Nodes, by node. A node that doesn't respond
// within 2 s is omitted, which isn't an error.
func (s AppSurvey) Jsz(ctx context.Context, request JszRequest) (map[string]*Jsz, error) {
	byNode := map[string]*Jsz{}
	if len(s.Nodes) == 0 {
		return byNode, nil
	}

	for resp, err := range askAll[Jsz](ctx, s.Conn, request.To(s.subjects().jsz)) {
		if err != nil {
			return byNode, err
		}
		if resp.Data != nil && slices.Contains(s.Nodes, resp.Server.Name) {
			byNode[resp.Server.Name] = resp.Data
		}
		if len(byNode) == len(s.Nodes) {
			break
		}
	}
	return byNode, nil
}
