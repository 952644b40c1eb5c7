package node

import (
	"context"
	"encoding/json"
	"maps"
	"math/rand/v2"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/services/membership/internal/node/suspect"
)

// This file exchanges rounds, which are messages with a node's counts for all its replicas. The nodes publish one about
// every second, for as long as any node has a replica to compare.

const (
	// roundInterval is the mean pause between two rounds. It varies, so that no periodic workload looks the same in each.
	roundInterval = time.Second
	// roundPausePerReplica is added to the pause for each replica, which limits the bandwidth that rounds use.
	roundPausePerReplica = time.Millisecond
	// roundRequestTTL is how long a node keeps publishing rounds after another has asked for them.
	roundRequestTTL = 15 * time.Second
	// echoTTL is how long a node keeps mentioning a round that it has received.
	echoTTL = time.Minute
	// outageThreshold is the gap between a peer's health reports that shows that either it or this node has been down.
	outageThreshold = checkInterval + 1500*time.Millisecond
)

// rounds is the state of the exchange of rounds. Node.mu guards it.
type rounds struct {
	isNeeded    bool      // this node has a replica to compare
	requestedAt time.Time // when a peer last asked for rounds

	sentAt       map[uint64]time.Time     // when this node sent each of its rounds, by number
	lastReceived map[string]receivedRound // by peer

	completeAt [2]time.Time // when this node's two newest complete rounds began, the older first
}

type receivedRound struct {
	number uint64
	at     time.Time
}

// recordRejoin starts a comparison of all replicas, because this node or another has been down.
func (n *Node) recordRejoin() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.resync.rejoinedAt = n.cfg.Now()
	wake(n.roundDue)
}

// wake signals a channel with a buffer of one, unless a signal is already pending.
func wake(due chan<- struct{}) {
	select {
	case due <- struct{}{}:
	default:
	}
}

// isRoundWanted reports whether this node or a peer currently needs rounds of message counts.
func (n *Node) isRoundWanted() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.needsRoundsLocked() || n.cfg.Now().Sub(n.rounds.requestedAt) < roundRequestTTL
}

func (n *Node) needsRoundsLocked() bool { return n.rounds.isNeeded || n.resync.isComparing() }

// publishRounds sends this node's message counts to its peers about once a second (each such message is a round), for
// as long as any node has a replica to compare. Otherwise it sleeps until woken through n.roundDue. It runs until ctx
// is canceled.
func (n *Node) publishRounds(ctx context.Context) {
	var counter suspect.Counter

	// Start the numbers at the current time, because a peer may still echo the rounds of an earlier process.
	for number := uint64(time.Now().UnixNano()); ctx.Err() == nil; number++ {
		if !n.isRoundWanted() {
			select {
			case <-ctx.Done():
			case <-n.roundDue:
			}
			continue
		}

		began := time.Now()
		replicaCount := n.publishRound(ctx, &counter, number)

		// Add jitter, so that no periodic workload looks the same in every round. Slow down if there is much to count.
		pause := roundInterval*3/4 + rand.N(roundInterval/2) + time.Duration(replicaCount)*roundPausePerReplica
		_ = stream.Pause(ctx, max(pause, pollPauseFactor*time.Since(began)))
	}
}

// publishRound counts the messages in all local replicas, stores the counts for comparison, and sends them to the
// peers. One such set of counts is a round, and number identifies it. publishRound returns how many replicas it
// counted, or 0 if the server is unavailable.
func (n *Node) publishRound(ctx context.Context, counter *suspect.Counter, number uint64) int {
	round := suspect.Round{
		Node: n.cfg.Node, ServerID: n.cfg.Conn.ConnectedServerId(), Number: number, LastReceived: map[string]suspect.Echo{},
	}
	if round.ServerID == "" {
		return 0
	}

	// Echo each peer's last round and its age, from which the peer can tell when these counts were taken.
	began := n.cfg.Now()
	n.mu.Lock()
	round.WantsRounds = n.needsRoundsLocked()
	for node, received := range n.rounds.lastReceived {
		if age := began.Sub(received.at); age >= 0 && age < echoTTL {
			round.LastReceived[node] = suspect.Echo{Number: received.number, Age: age}
		}
	}
	n.mu.Unlock()

	ctx, cancel := context.WithTimeout(ctx, pollTimeout)
	defer cancel()
	counts, replicas, isComplete, err := counter.Count(ctx, n.cfg.Monitor, n.cfg.Node, began)
	if err != nil { // runChecks reports an unresponsive server
		return 0
	}
	round.Counts = counts

	now := n.cfg.Now()
	n.mu.Lock()
	n.counts.AddRound(round, began, now)
	maps.Copy(n.resync.replicas, replicas)
	if isComplete {
		n.rounds.completeAt = [2]time.Time{n.rounds.completeAt[1], began} // keep the start times of the two newest complete rounds
	}

	// Remember when the round was sent, to make sense of the peers' echoes.
	maps.DeleteFunc(n.rounds.sentAt, func(_ uint64, at time.Time) bool { return now.Sub(at) > 2*echoTTL })
	n.rounds.sentAt[number] = now
	n.mu.Unlock()

	if data, err := json.Marshal(round); err == nil {
		_ = n.cfg.Conn.Publish(bus.NodeSubject(n.cfg.Node)+statsSubjectSuffix, data)
	}
	return len(counts)
}

// recordRound stores a round, which is a peer's message with the counts of all its replicas. If the peer asks for
// rounds, it also wakes up publishRounds. It returns false if data is some other kind of message.
func (n *Node) recordRound(data []byte) bool {
	var round suspect.Round
	if json.Unmarshal(data, &round) != nil || round.Node == "" {
		return false
	}
	if round.Node == n.cfg.Node {
		return true // this node's own round, which publishRound has already stored
	}

	now := n.cfg.Now()
	n.mu.Lock()
	defer n.mu.Unlock()
	n.rounds.lastReceived[round.Node] = receivedRound{round.Number, now}
	if round.WantsRounds {
		n.rounds.requestedAt = now
		wake(n.roundDue)
	}

	// Work out when the peer took its counts, by this node's clock. The peer echoes the number of the last round that
	// it received from this node, and how much later (Age) it began to count. If that number is unknown, the counts may
	// be of any age, so wait for the next round.
	echo := round.LastReceived[n.cfg.Node]
	if sentAt, isKnown := n.rounds.sentAt[echo.Number]; isKnown {
		n.counts.AddRound(round, sentAt.Add(echo.Age), now)
	}
	return true
}
