package node

import (
	"context"
	"encoding/json"
	"maps"
	"math/rand/v2"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
	"unibus.internal/services/membership/internal/suspect"
)

// This file exchanges the counts of all replicas each second, for as long as any node has one to compare.

const (
	// roundInterval is the mean pause between two rounds. It varies, so that no periodic workload looks the same in each.
	roundInterval = time.Second
	// roundPausePerReplica is added for each replica, which bounds the bytes that the rounds put on the links.
	roundPausePerReplica = time.Millisecond
	// roundRequestTTL is how long a node publishes rounds after another has asked for them.
	roundRequestTTL = 15 * time.Second
	// echoTTL is how long a node names a round that it has heard.
	echoTTL = time.Minute
	// outageThreshold is the pause between two health reports of a node after which one of the two nodes has been away.
	outageThreshold = checkInterval + 1500*time.Millisecond
)

// rounds is the state of the exchange. Node.mu guards it.
type rounds struct {
	isNeeded    bool // this node has a replica to compare
	requestedAt time.Time

	sentAt       map[uint64]time.Time // by the number of this node's round
	lastReceived map[string]receivedRound

	completeAt [2]time.Time // when the two newest complete rounds of this node began, the older first
}

type receivedRound struct {
	number uint64
	at     time.Time
}

// recordRejoin begins a comparison of all replicas, because this node or another has been away.
func (n *Node) recordRejoin() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.resync.rejoinedAt = n.cfg.Now()
	wake(n.roundDue)
}

// wake signals a channel that has room for one signal.
func wake(due chan<- struct{}) {
	select {
	case due <- struct{}{}:
	default:
	}
}

func (n *Node) isRoundWanted() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.needsRoundsLocked() || n.cfg.Now().Sub(n.rounds.requestedAt) < roundRequestTTL
}

func (n *Node) needsRoundsLocked() bool { return n.rounds.isNeeded || n.resync.isComparing() }

// publishRounds runs until ctx ends.
func (n *Node) publishRounds(ctx context.Context) {
	var counter suspect.Counter
	for number := uint64(time.Now().UnixNano()); ctx.Err() == nil; number++ { // a peer may still echo those of an earlier process
		if !n.isRoundWanted() {
			select {
			case <-ctx.Done():
			case <-n.roundDue:
			}
			continue
		}
		began := time.Now()
		replicas := n.publishRound(ctx, &counter, number)
		pause := roundInterval*3/4 + rand.N(roundInterval/2) + time.Duration(replicas)*roundPausePerReplica
		_ = stream.Pause(ctx, max(pause, pollPauseFactor*time.Since(began)))
	}
}

// publishRound returns the number of replicas that it has counted.
func (n *Node) publishRound(ctx context.Context, counter *suspect.Counter, number uint64) int {
	round := suspect.Round{Node: n.cfg.Node, ServerID: n.cfg.Conn.ConnectedServerId(), Number: number, LastReceived: map[string]suspect.Echo{}}
	if round.ServerID == "" {
		return 0
	}
	began := n.cfg.Now()
	n.mu.Lock()
	round.WantsRounds = n.needsRoundsLocked()
	for node, heard := range n.rounds.lastReceived {
		if age := began.Sub(heard.at); age >= 0 && age < echoTTL {
			round.LastReceived[node] = suspect.Echo{Number: heard.number, Age: age}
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
		n.rounds.completeAt = [2]time.Time{n.rounds.completeAt[1], began}
	}
	maps.DeleteFunc(n.rounds.sentAt, func(_ uint64, at time.Time) bool { return now.Sub(at) > 2*echoTTL })
	n.rounds.sentAt[number] = now
	n.mu.Unlock()
	if data, err := json.Marshal(round); err == nil {
		_ = n.cfg.Conn.Publish(bus.NodeSubject(n.cfg.Node)+statsSubjectSuffix, data)
	}
	return len(counts)
}

// recordRound stores the round that another node has published. It reports false if the message is of another kind.
func (n *Node) recordRound(data []byte) bool {
	var round suspect.Round
	if json.Unmarshal(data, &round) != nil || round.Node == "" {
		return false
	}
	if round.Node == n.cfg.Node {
		return true
	}
	now := n.cfg.Now()
	n.mu.Lock()
	defer n.mu.Unlock()
	n.rounds.lastReceived[round.Node] = receivedRound{round.Number, now}
	if round.WantsRounds {
		n.rounds.requestedAt = now
		wake(n.roundDue)
	}
	echo := round.LastReceived[n.cfg.Node]
	if sentAt, isKnown := n.rounds.sentAt[echo.Number]; isKnown { // otherwise the round may be of any age, and the next one tells
		n.counts.AddRound(round, sentAt.Add(echo.Age), now)
	}
	return true
}
