package node

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
	"unibus.internal/internal/appstream"
	"unibus.internal/internal/jsapi"
)

// This file compares this node's replicas of application accounts with those of the other nodes, by their counts.
//
// The number of messages rises and falls, and the nodes measure at different moments. But the number of removed messages only rises,
// and all replicas remove the same. So a replica differs if it had removed more half a minute ago than the others have now.

// accountDifference is a lasting difference between this node's replica of a stream and all others.
type accountDifference struct {
	stream   bus.AppStream
	replicas int
	hasFewer bool   // if false, it has more messages, and may have their last copy
	found    string // the difference in words

	oldestAge time.Duration // of the oldest message that any replica had meanwhile
}

// replicaHistory is the newest counts of one replica, oldest first.
type replicaHistory []replicaCounts

// span returns the lowest and the highest value that a quantity had.
func (h replicaHistory) span(of func(replicaCounts) uint64) (low, high uint64) {
	low = of(h[0])
	for _, counts := range h {
		low = min(low, of(counts))
		high = max(high, of(counts))
	}
	return low, high
}

func removedCount(c replicaCounts) uint64 { return c.LastSeq - min(c.Messages, c.LastSeq) }

func lastSeq(c replicaCounts) uint64 { return c.LastSeq }

// hasFewerThan reports whether a replica has lacked, at each of its measurements, a message that the other
// replica had at every measurement.
func (h replicaHistory) hasFewerThan(other replicaHistory) bool {
	removed, _ := h.span(removedCount)
	_, removedByOther := other.span(removedCount)
	firstEnd, lastEnd := h.span(lastSeq)
	firstEndOfOther, lastEndOfOther := other.span(lastSeq)
	isLagging := lastEnd < firstEndOfOther
	isOtherLagging := lastEndOfOther < firstEnd
	return isLagging || (removed > removedByOther && !isOtherLagging)
}

// compareWithOthers returns how the replica of a node differs from all other replicas of its stream, if it does. It does no I/O.
func compareWithOthers(node string, all map[string]replicaHistory) (d accountDifference, differs bool) {
	own := all[node]
	hasFewer := len(all) > 1
	hasMore := len(all) >= stream.Replicas // with two replicas, only the one that has fewer messages warns
	for _, name := range slices.Sorted(maps.Keys(all)) {
		h := all[name]
		if len(h) < countsPerNode || slices.ContainsFunc(h, func(c replicaCounts) bool { return c.IsBehind }) {
			return d, false
		}
		for _, counts := range h {
			d.oldestAge = max(d.oldestAge, time.Duration(counts.OldestAge)*time.Second)
		}
		if d.found != "" {
			d.found += ", "
		}
		d.found += fmt.Sprintf("%s holds %d messages up to %d", name, h[len(h)-1].Messages, h[len(h)-1].LastSeq)
		if name != node && len(own) == countsPerNode {
			hasFewer = hasFewer && own.hasFewerThan(h)
			hasMore = hasMore && h.hasFewerThan(own)
		}
	}
	d.hasFewer = hasFewer
	d.replicas = len(all)
	return d, hasFewer || hasMore
}

// hasOnlyOlderMessages reports whether all extra messages of a node's replica can be older than the first messages
// of the other replicas.
//
// Healthy replicas can differ in this way. Settings reach a server separately from the messages, so a server that was down while
// a program lowered a limit and raised it again may keep messages that the others have removed.
func hasOnlyOlderMessages(node string, all map[string]replicaHistory) bool {
	own := all[node][countsPerNode-1]
	for _, h := range all {
		other := h[countsPerNode-1]
		older := other.FirstSeq - min(own.FirstSeq, other.FirstSeq)
		if removedCount(other) > removedCount(own)+older {
			return false
		}
	}
	return true
}

// judgeCounts returns the difference of which a node warns. hadLoss says whether one replica of the stream has had fewer
// messages than the others, in which case the loss may have spread since, and extra messages may be the last copy.
// hasLoss is the next value of hadLoss.
func judgeCounts(node string, all map[string]replicaHistory, hadLoss bool) (d accountDifference, warns, hasLoss bool) {
	for name := range all {
		found, differs := compareWithOthers(name, all)
		hasLoss = hasLoss || (differs && found.hasFewer)
		if name == node {
			d = found
			warns = differs
		}
	}
	hasLoss = hasLoss || (hadLoss && !areCountsEqual(all))
	if warns && !d.hasFewer && !hasLoss {
		warns = !hasOnlyOlderMessages(node, all)
	}
	return d, warns, hasLoss
}

// areCountsEqual reports whether all replicas had the same counts when they were last measured.
func areCountsEqual(all map[string]replicaHistory) bool {
	seen := map[[2]uint64]bool{}
	for _, h := range all {
		seen[[2]uint64{h[len(h)-1].Messages, h[len(h)-1].LastSeq}] = true
	}
	return len(seen) == 1
}

// removalSettings are the settings with which healthy replicas of a stream may differ for long.
type removalSettings jsapi.Removal

// explain reports whether healthy replicas with these settings can have a difference.
func (s removalSettings) explain(d accountDifference) bool {
	// Each replica expires messages by a timer of its own, which can be a whole period late.
	isExpiryDue := s.MaxAge > 0 && d.oldestAge > s.MaxAge-stream.ClockTolerance-time.Second
	// A server that was killed may keep a message with a TTL for ever, and may keep a message that no consumer wants for minutes.
	mayKeepRemoved := s.AllowTTL || (s.Retention == "interest" && !d.hasFewer)
	return isExpiryDue || mayKeepRemoved
}

// findAccountDifferences returns the lasting differences of this node's replicas.
func (n *Node) findAccountDifferences(ctx context.Context, replicas []appstream.Replica) (found []accountDifference) {
	settings := map[bus.AppAccount]map[string]removalSettings{}
	for _, d := range n.compareAccountReplicas(replicas) {
		account := d.stream.Account
		if _, isRead := settings[account]; !isRead {
			settings[account] = readRemovalSettings(ctx, n.cfg.Monitor, account)
		}
		if s, isKnown := settings[account][d.stream.Name]; isKnown && !s.explain(d) {
			found = append(found, d)
		}
	}
	return found
}

func (n *Node) compareAccountReplicas(replicas []appstream.Replica) (found []accountDifference) {
	now := n.cfg.Now()
	n.mu.Lock()
	defer n.mu.Unlock()
	hadLoss := map[string]bool{}
	for _, r := range replicas {
		if r.SingleReplica || r.Memory {
			continue
		}
		key := countsKey(r)
		all := n.replicaHistoriesLocked(key, now)
		hadLoss[key] = n.accounts.hadLoss[key]
		if len(all) != r.Replicas || all[n.cfg.Node] == nil {
			continue
		}
		d, warns, hasLoss := judgeCounts(n.cfg.Node, all, hadLoss[key])
		hadLoss[key] = hasLoss
		if warns {
			d.stream = r.AppStream
			found = append(found, d)
		}
	}
	n.accounts.hadLoss = hadLoss
	return found
}

// replicaHistoriesLocked returns the recent counts of the replicas with this countsKey, by node.
func (n *Node) replicaHistoriesLocked(key string, now time.Time) map[string]replicaHistory {
	all := map[string]replicaHistory{}
	for node, h := range n.accounts.counts {
		for _, message := range h.all {
			if counts, ok := message[key]; ok && h.isFresh(now) {
				all[node] = append(all[node], counts)
			}
		}
	}
	return all
}

// readRemovalSettings returns the settings of an account's streams by name, or none if they cannot be read. Programs choose their
// size, so they are read only when a replica differs.
func readRemovalSettings(ctx context.Context, monitor *sys.Monitor, account bus.AppAccount) map[string]removalSettings {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	streams, _ := monitor.Streams(ctx, account.NATSAccount())
	byName := map[string]removalSettings{}
	for _, data := range streams {
		var s struct {
			Name   string
			Config removalSettings
		}
		if json.Unmarshal(data, &s) == nil {
			byName[s.Name] = s.Config
		}
	}
	return byName
}

func (d accountDifference) warning(node string) bus.NodeFault {
	id := d.stream.FullName()
	switch {
	case !d.hasFewer:
		return bus.NodeFault{What: "its replica of " + id + " has messages that both others lack: " + d.found, Next: deepCheckCommand}
	case d.replicas < stream.Replicas:
		return bus.NodeFault{What: "its replica of " + id + " differs from the other: " + d.found, Next: accountsHelpCommand}
	}
	return bus.NodeFault{What: "its replica of " + id + " differs from the others: " + d.found, Next: refillCommand(node, id)}
}
