package repair

import (
	"context"
	"encoding/json"
	"maps"
	"math/rand/v2"
	"time"

	"unibus.internal/internal/tick"
	"unibus.internal/services/membership/internal/node/reporting"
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
)

// rounds is the state of the exchange of rounds. Manager.mu guards it.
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

// isRoundWanted reports whether this node or a peer currently needs rounds of message counts.
func (m *Manager) isRoundWanted() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.needsRoundsLocked() || m.cfg.Now().Sub(m.rounds.requestedAt) < roundRequestTTL
}

func (m *Manager) needsRoundsLocked() bool { return m.rounds.isNeeded || m.resync.isComparing() }

// publishRounds sends this node's message counts to its peers about once a second (each such message is a round), for
// as long as any node has a replica to compare. Otherwise it sleeps until woken through m.roundDue. It runs until ctx
// is canceled.
func (m *Manager) publishRounds(ctx context.Context) {
	var counter suspect.Counter

	// Start the numbers at the current time, because a peer may still echo the rounds of an earlier process.
	for number := uint64(time.Now().UnixNano()); ctx.Err() == nil; number++ {
		if !m.isRoundWanted() {
			select {
			case <-ctx.Done():
			case <-m.roundDue:
			}
			continue
		}

		began := time.Now()
		replicaCount := m.publishRound(ctx, &counter, number)

		// Add jitter, so that no periodic workload looks the same in every round. Slow down if there is much to count.
		pause := roundInterval*3/4 + rand.N(roundInterval/2) + time.Duration(replicaCount)*roundPausePerReplica
		_ = tick.Pause(ctx, max(pause, pollPauseFactor*time.Since(began)))
	}
}

// publishRound counts the messages in all local replicas, stores the counts for comparison, and sends them to the
// peers. One such set of counts is a round, and number identifies it. publishRound returns how many replicas it
// counted, or 0 if the server is unavailable.
func (m *Manager) publishRound(ctx context.Context, counter *suspect.Counter, number uint64) int {
	round := suspect.Round{
		Node: m.cfg.Node, ServerID: m.cfg.Conn.ConnectedServerId(), Number: number, LastReceived: map[string]suspect.Echo{},
	}
	if round.ServerID == "" {
		return 0
	}

	// Echo each peer's last round and its age, from which the peer can tell when these counts were taken.
	began := m.cfg.Now()
	m.mu.Lock()
	round.WantsRounds = m.needsRoundsLocked()
	for node, received := range m.rounds.lastReceived {
		if age := began.Sub(received.at); age >= 0 && age < echoTTL {
			round.LastReceived[node] = suspect.Echo{Number: received.number, Age: age}
		}
	}
	m.mu.Unlock()

	ctx, cancel := context.WithTimeout(ctx, pollTimeout)
	defer cancel()
	counts, replicas, isComplete, err := counter.Count(ctx, m.cfg.Monitor, m.cfg.Node, began)
	if err != nil { // the node's health check reports an unresponsive server
		return 0
	}
	round.Counts = counts

	now := m.cfg.Now()
	m.mu.Lock()
	m.counts.AddRound(round, began, now)
	maps.Copy(m.resync.replicas, replicas)
	if isComplete {
		m.rounds.completeAt = [2]time.Time{m.rounds.completeAt[1], began} // keep the start times of the two newest complete rounds
	}

	// Remember when the round was sent, to make sense of the peers' echoes.
	maps.DeleteFunc(m.rounds.sentAt, func(_ uint64, at time.Time) bool { return now.Sub(at) > 2*echoTTL })
	m.rounds.sentAt[number] = now
	m.mu.Unlock()

	if data, err := json.Marshal(round); err == nil {
		_ = m.cfg.Conn.Publish(reporting.StatsSubject(m.cfg.Node), data)
	}
	return len(counts)
}

// recordRound stores a round, which is a peer's message with the counts of all its replicas. If the peer asks for
// rounds, it also wakes up publishRounds. It returns false if data is some other kind of message.
func (m *Manager) recordRound(data []byte) bool {
	var round suspect.Round
	if json.Unmarshal(data, &round) != nil || round.Node == "" {
		return false
	}
	if round.Node == m.cfg.Node {
		return true // this node's own round, which publishRound has already stored
	}

	now := m.cfg.Now()
	m.mu.Lock()
	defer m.mu.Unlock()
	m.rounds.lastReceived[round.Node] = receivedRound{round.Number, now}
	if round.WantsRounds {
		m.rounds.requestedAt = now
		wake(m.roundDue)
	}

	// Work out when the peer took its counts, by this node's clock. The peer echoes the number of the last round that
	// it received from this node, and how much later (Age) it began to count. If that number is unknown, the counts may
	// be of any age, so wait for the next round.
	echo := round.LastReceived[m.cfg.Node]
	if sentAt, isKnown := m.rounds.sentAt[echo.Number]; isKnown {
		m.counts.AddRound(round, sentAt.Add(echo.Age), now)
	}
	return true
}
