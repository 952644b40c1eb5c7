// Package traffic counts the messages that users publish, excluding unibus's internal traffic. It uses nats-server's
// existing counters, so it adds no per-message overhead.
package traffic

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/sys"
)

// Monitor reads a path of the local server's monitoring port.
type Monitor interface {
	Read(ctx context.Context, path string, into any) error
}

// RoomStream is the local replica of a durable room.
type RoomStream struct {
	LastSeq  uint64
	IsLeader bool // only the leader counts, so that the nodes' numbers add up
	Created  time.Time
}

// maxReportedRooms limits the rooms in bus.NodeRates.
const maxReportedRooms = 20

// Meter measures the rates of a node. One goroutine calls Measure; the other methods are safe for concurrent use.
type Meter struct {
	node    string
	monitor Monitor

	measuredAt time.Time
	rooms      map[bus.RoomID]RoomStream
	accounts   map[bus.AppAccount]int64
	flows      flowReader

	mu     sync.Mutex
	totals counts
	plain  ledger
}

// counts are numbers of messages.
type counts struct {
	plain    int64
	durable  int64
	accounts map[bus.AppAccount]int64
}

// NewMeter returns a Meter that has measured nothing yet.
func NewMeter(node string, monitor Monitor) *Meter {
	return &Meter{
		node: node, monitor: monitor,
		totals: counts{accounts: map[bus.AppAccount]int64{}},
		plain:  ledger{periods: map[int64]*period{}},
	}
}

// Measurement is what a node tells all nodes about one period.
type Measurement struct {
	Rates *bus.NodeRates // nil after the first measurement
	Flow  Flow           // for AddFlow
}

// Measure returns this node's message rates since the previous call, and adds the messages to the running totals. Rates
// are given for plain (non-durable) rooms, durable rooms and application accounts. rooms holds the current state of the
// local replicas of durable rooms.
//
// The first call returns no rates. After an error, the next call covers both periods.
func (m *Meter) Measure(ctx context.Context, rooms map[bus.RoomID]RoomStream, now time.Time) (Measurement, error) {
	accountTotals, err := readAccounts(ctx, m.monitor)
	if err != nil {
		return Measurement{}, err
	}

	// flow is how many messages this server's users sent, and how many its services received. The nodes exchange these
	// numbers.
	flow, err := m.flows.read(ctx, m.monitor)
	if err != nil {
		return Measurement{}, err
	}

	// Count the new messages. Accounts and durable rooms have counters, which we compare with their previous values.
	// Plain rooms have none, because nothing stores their messages. Their count is estimated from the flows that all
	// nodes have reported.
	added := counts{plain: m.takeNewPlainCount(now), accounts: receivedSince(m.accounts, accountTotals)}
	storedByRoom := storedSince(m.rooms, rooms)
	for _, n := range storedByRoom {
		added.durable += n
	}

	elapsed := now.Sub(m.measuredAt).Seconds()
	isFirst := m.measuredAt.IsZero()
	m.measuredAt = now
	m.rooms = rooms
	m.accounts = accountTotals
	m.addToTotals(added)

	if isFirst || elapsed <= 0 {
		return Measurement{Flow: flow}, nil
	}
	busiest := perSecond(storedByRoom, elapsed)
	return Measurement{Flow: flow, Rates: &bus.NodeRates{
		At: now.UTC(), Plain: float64(added.plain) / elapsed, Durable: float64(added.durable) / elapsed,
		Rooms: busiest[:min(len(busiest), maxReportedRooms)], Accounts: perSecond(added.accounts, elapsed),
	}}, nil
}

// AddFlow records the flow that a node has just reported. It must be called for all nodes, including this one.
func (m *Meter) AddFlow(node string, flow Flow, now time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.plain.add(node, flow, now)
}

func (m *Meter) takeNewPlainCount(now time.Time) int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.plain.settle(m.node, now)
}

// receivedSince returns how many messages each account has received between two readings of its counter. A new account
// counts from its second measurement.
func receivedSince(before, current map[bus.AppAccount]int64) map[bus.AppAccount]int64 {
	received := map[bus.AppAccount]int64{}
	for name, n := range current {
		received[name] = 0
		if previous, isKnown := before[name]; isKnown {
			received[name] = max(0, n-previous)
		}
	}
	return received
}

// storedSince returns how many messages were stored between two measurements in each room that this node leads. A new
// stream counts from its second measurement, because a restore fills it with old messages, and skips sequence numbers.
func storedSince(before, current map[bus.RoomID]RoomStream) map[bus.RoomID]int64 {
	stored := map[bus.RoomID]int64{}
	for id, r := range current {
		if previous, isKnown := before[id]; isKnown && r.Created.Equal(previous.Created) && r.IsLeader && r.LastSeq > previous.LastSeq {
			stored[id] = int64(r.LastSeq - previous.LastSeq)
		}
	}
	return stored
}

// perSecond converts message counts over a number of seconds to rates, sorted with the highest first.
func perSecond[Name ~string](messages map[Name]int64, seconds float64) []bus.MessageRate {
	rates := []bus.MessageRate{}
	for name, n := range messages {
		rates = append(rates, bus.MessageRate{Name: string(name), PerSecond: float64(n) / seconds})
	}
	slices.SortFunc(rates, func(a, b bus.MessageRate) int {
		return cmp.Or(cmp.Compare(b.PerSecond, a.PerSecond), cmp.Compare(a.Name, b.Name))
	})
	return rates
}

// readAccounts returns how many messages the server has received from its own clients in each application account.
func readAccounts(ctx context.Context, monitor Monitor) (map[bus.AppAccount]int64, error) {
	var stats sys.AccountStatz
	err := monitor.Read(ctx, "/accstatz?unused=true", &stats)
	received := map[bus.AppAccount]int64{}
	for _, a := range stats.Accounts {
		if name, isApp := bus.AppAccountOf(a.Name); isApp {
			received[name] = a.Received.WithoutRoutes()
		}
	}
	return received, err
}

// addToTotals adds one period's counts to the running totals, and drops the totals of accounts that no longer exist.
func (m *Meter) addToTotals(added counts) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.totals.plain += added.plain
	m.totals.durable += added.durable

	maps.DeleteFunc(m.totals.accounts, func(name bus.AppAccount, _ int64) bool {
		_, exists := added.accounts[name]
		return !exists
	})
	for name, n := range added.accounts {
		m.totals.accounts[name] += n
	}
}

// Total returns the number of messages so far, in rooms and application accounts.
func (m *Meter) Total() int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	total := m.totals.plain + m.totals.durable
	for _, n := range m.totals.accounts {
		total += n
	}
	return total
}

var (
	roomsDesc = prometheus.NewDesc("unibus_room_messages_total",
		"Messages that users published to rooms, updated every 10 seconds. Sum over all nodes. The kind is durable (counted by "+
			"the room's stream leader) or plain (counted by one node for the cluster, 10 to 20 seconds later).",
		[]string{"kind"}, nil)
	accountsDesc = prometheus.NewDesc("unibus_app_account_messages_total",
		"Messages that an account's applications sent to this node, updated every 10 seconds. Sum over all nodes.", []string{"app_account"}, nil)
)

// Collect emits the totals as Prometheus metrics. No label names a room.
func (m *Meter) Collect(to chan<- prometheus.Metric) {
	m.mu.Lock()
	defer m.mu.Unlock()
	to <- prometheus.MustNewConstMetric(roomsDesc, prometheus.CounterValue, float64(m.totals.plain), "plain")
	to <- prometheus.MustNewConstMetric(roomsDesc, prometheus.CounterValue, float64(m.totals.durable), "durable")
	for name, n := range m.totals.accounts {
		to <- prometheus.MustNewConstMetric(accountsDesc, prometheus.CounterValue, float64(n), string(name))
	}
}
