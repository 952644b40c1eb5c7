package survivor

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/sys"
)

// requestTimeout limits one request for a server's streams.
const requestTimeout = 20 * time.Second

// serverStore describes one server's replicas, in all accounts.
type serverStore struct {
	isDisabled bool               // the server runs without JetStream
	readAt     time.Time          // by the server's clock
	replicas   map[string]replica // by ACCOUNT/STREAM, or by the plain name for unibus's own streams
}

// replica is one server's copy of a stream.
type replica struct {
	jsapi.StreamState

	isInMemory bool
	isApp      bool     // it belongs to an application account
	peers      []string // the other nodes that should have a replica, as far as this server knows
}

// readStore asks the server of node n for its replicas. It needs no quorum.
func readStore(ctx context.Context, reach nodes.Reach, n inventory.Node) (serverStore, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	reach.NATS = []string{n.NATSURL()}
	nc, err := reach.DialSys(ctx)
	if err != nil {
		return serverStore{}, err
	}
	defer nc.Close()

	// Asking for the streams' configurations would let applications make the response as large as they like.
	request := sys.JszRequest{AllAccounts: true, MaxAccounts: 1_000_000, Streams: true, RaftGroups: true}.
		To("$SYS.REQ.SERVER." + nc.ConnectedServerId() + ".JSZ")
	response, err := nc.RequestWithContext(ctx, request.Subject, []byte(request.Body))
	if err != nil {
		return serverStore{}, bus.E(bus.Unavailable, "the server of %s did not list its streams: %w", n.Name, err)
	}
	return parseStore(response.Data)
}

// parseStore decodes a server's response to a JSZ request.
func parseStore(data []byte) (serverStore, error) {
	var response sys.Response[sys.Jsz]
	if err := json.Unmarshal(data, &response); err != nil || response.Data == nil {
		return serverStore{}, bus.E(bus.Unavailable, "a server sent no readable list of its streams: %.80q", data)
	}

	store := serverStore{isDisabled: response.Data.IsDisabled, readAt: response.Data.Now, replicas: map[string]replica{}}
	for _, account := range response.Data.Accounts {
		_, isApp := bus.AppAccountOf(account.Name)
		for _, s := range account.Streams {
			store.replicas[account.FullName(s.Name)] = replica{
				StreamState: s.State, isApp: isApp, isInMemory: s.IsInMemory(), peers: s.Cluster.PeerNames(),
			}
		}
	}
	return store, nil
}

// memoryStreams returns the sorted names of the applications' memory streams.
func (s serverStore) memoryStreams() []string {
	names := []string{}
	for name, r := range s.replicas {
		if r.isApp && r.isInMemory {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// hadQuorumAfter reports whether the server was part of a working cluster after t. It looks only at unibus's own
// streams, because an application's stream with one replica needs no quorum.
func (s serverStore) hadQuorumAfter(t time.Time) bool {
	for _, r := range s.replicas {
		if !r.isApp && r.Messages > 0 && r.LastTime.After(t) {
			return true
		}
	}
	return false
}

// isExpected reports whether any of the servers lists node as a peer of the named stream, so that it should have a
// replica.
func isExpected(stores map[string]serverStore, name, node string) bool {
	for _, store := range stores {
		if slices.Contains(store.replicas[name].peers, node) {
			return true
		}
	}
	return false
}

// record holds how far each of the survivor's file streams had got before the new nodes started. Its keys are those of
// serverStore.replicas.
type record map[string]position

// position is the end of a stream at some time.
type position struct {
	LastSeq uint64    `json:"last_seq"`
	At      time.Time `json:"at"`
}

// add records the file streams in store. It never forgets a stream or lowers its position, so that a repeated command
// can't hide a loss.
func (r record) add(store serverStore) {
	for name, current := range store.replicas {
		if recorded, isKnown := r[name]; !current.isInMemory && (!isKnown || current.LastSeq > recorded.LastSeq) {
			r[name] = position{LastSeq: current.LastSeq, At: store.readAt}
		}
	}
}

// findLosses compares the servers' replicas, by node, with the record. It describes each stream that is gone, or that
// has a replica which lacks recorded messages.
//
// It doesn't compare the numbers of messages, because limits and consumers remove messages as soon as the cluster works.
func (r record) findLosses(stores map[string]serverStore) []string {
	losses := []string{}
	for _, name := range slices.Sorted(maps.Keys(r)) {
		if loss := r[name].describeLoss(name, stores); loss != "" {
			losses = append(losses, loss)
		}
	}
	return losses
}

// describeLoss says how the named stream falls short of p, or returns "" if it doesn't.
func (p position) describeLoss(name string, stores map[string]serverStore) string {
	exists := false
	for _, node := range slices.Sorted(maps.Keys(stores)) {
		current, hasReplica := stores[node].replicas[name]
		exists = exists || hasReplica

		switch {
		case !hasReplica && isExpected(stores, name, node):
			return fmt.Sprintf("%s is missing on %s", name, node)
		case !hasReplica: // the stream may have fewer than three replicas
		case current.LastSeq < p.LastSeq:
			return fmt.Sprintf("%s ends at message %d on %s, but had reached %d", name, current.LastSeq, node, p.LastSeq)
		case current.Messages > 0 && current.FirstSeq <= p.LastSeq && current.FirstTime.After(p.At):
			// A recorded sequence number now belongs to a newer message, so applications have refilled an emptied stream.
			return fmt.Sprintf("%s has started again from message %d on %s", name, current.FirstSeq, node)
		}
	}

	if !exists {
		return name + " no longer exists"
	}
	return ""
}
