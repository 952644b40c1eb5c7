package power

import (
	"context"
	"encoding/binary"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// accountRounds begins with the rounds of the short test.
var accountRounds = []round{
	{nodes: 3, snapshot: bySize, isIdle: true},
	{nodes: 3, snapshot: byRestart, isTwice: true},
	{nodes: 2, snapshot: bySize},
	{nodes: 1, snapshot: byRestart, isIdle: true},
	{nodes: 3, snapshot: noSnapshot, isIdle: true},
	{nodes: 1, snapshot: noSnapshot},
	{nodes: 2, snapshot: bySize, isIdle: true, isTwice: true},
	{nodes: 3, snapshot: byRestart, isIdle: true},
	{nodes: 3, snapshot: bySize},
}

// mostServers is how many servers must take a snapshot in a round. A server whose catch-up was interrupted may
// take none for minutes.
const mostServers = 2

// Programs use streams of every kind in two application accounts, and nodes lose power. Nothing that was confirmed is lost, every
// stream takes writes within a minute, no node sees damage, and no warning stays. Grants and tokens that were changed just before
// a power cut hold after it.
func TestPowerCutsInAccounts(t *testing.T) {
	tier.Long(t, tier.Disk)
	playInAccounts(t, accountRounds[:5])
}

// What TestPowerCutsInAccounts checks also holds in 30 rounds.
func TestThirtyPowerCutsInAccounts(t *testing.T) {
	tier.Long(t, tier.Disk, tier.Rotation)
	playInAccounts(t, slices.Concat(slices.Repeat(accountRounds, 3), accountRounds[:2], []round{{nodes: 3, snapshot: byTimer, isIdle: true}}))
}

func playInAccounts(t *testing.T, rounds []round) {
	t.Parallel()
	w := newAccountWorld(t, cluster.Options{}, tier.Seed(t))
	w.addEveryKind()
	blocks := &blockHistory{w: w, stream: w.activities["shop/ARCHIVE"].(program).stream(), sizes: map[string]uint64{}}
	for n, at := range w.random.Perm(len(rounds)) {
		t.Logf("round %d, at %s: %+v", n+1, time.Now().Format(time.TimeOnly), rounds[at])
		nodes := w.chooseNodes(rounds[at].nodes)
		w.work(3 * time.Second)
		blocks.look()
		w.prepareAccounts(rounds[at])
		blocks.look()
		w.cutAndVerify(rounds[at], nodes)
		w.verifyAccounts()
	}
	w.finish(len(rounds))
	w.waitFor(2*time.Minute, "no warning", w.findWarning)
	t.Logf("blocks of %s: %+v", blocks.stream.name(), blocks.seen)
	if blocks.seen.compressed == 0 || blocks.seen.compacted == 0 || blocks.seen.removed == 0 {
		t.Error("the rounds have not made the servers compress, compact and remove blocks")
	}
	for _, p := range w.programs.all {
		if s := p.stream(); s.revived > 0 {
			t.Logf("%s, with one replica, has brought back %d deleted messages", s.name(), s.revived)
		}
		if q, isQueue := p.(*appQueue); isQueue && len(q.repeats) > 0 {
			t.Logf("%s, with one replica, has delivered %d acknowledged jobs again", q.name(), len(q.repeats))
		}
	}
}

// addEveryKind creates the programs. ROOM_emptied is a stream of both accounts and of a room, and all three become empty.
func (w *world) addEveryKind() {
	w.t.Helper()
	type config = jetstream.StreamConfig
	const (
		work     = jetstream.WorkQueuePolicy
		interest = jetstream.InterestPolicy
		s2       = jetstream.S2Compression
	)
	log := func(account string, c config) appLog { return appLog{appStream: w.addStream(account, c)} }
	archive := func(account string, replicas int) appLog {
		c := config{Name: "ARCHIVE", Replicas: replicas, Compression: s2, MaxBytes: smallStream, Discard: jetstream.DiscardNew}
		return appLog{appStream: w.addStream(account, c), isSparse: true}
	}
	origin := log(shop, config{Name: "EVENTS", Replicas: 3, AllowRollup: true})
	w.addPrograms(
		emptiedLog{origin},
		archive(shop, 3),
		archive(depot, 1),
		emptiedLog{log(shop, config{Name: "PACKED", Replicas: 3, Compression: s2, MaxBytes: smallStream})},
		emptiedLog{log(shop, config{Name: "RECENT", Replicas: 3, MaxAge: shortExpiry})},
		emptiedLog{log(depot, config{Name: "ROOM_emptied", Replicas: 3, FirstSeq: 1000})},
		emptiedLog{log(depot, config{Name: "EVENTS", Replicas: 1, AllowRollup: true, AllowMsgTTL: true})},
		log(shop, config{Name: "BRIEF", Replicas: 3, AllowMsgTTL: true}),

		w.newQueue(shop, config{Name: "ROOM_emptied", Replicas: 3, Retention: work}, "worker"),
		w.newQueue(shop, config{Name: "JOBS", Replicas: 3, Retention: work, Compression: s2}, "worker"),
		w.newQueue(depot, config{Name: "JOBS", Replicas: 1, Retention: work}, "worker"),
		w.newQueue(shop, config{Name: "NEWS", Replicas: 3, Retention: interest}, "first", "second"),
		w.newQueue(depot, config{Name: "NEWS", Replicas: 1, Retention: interest}, "first"),
		w.newQueue(shop, config{Name: "UNHEARD", Replicas: 3, Retention: interest}),
		w.newQueue(shop, config{Name: "ORDERS", Replicas: 3}, "reader"),

		w.newBucket(shop, jetstream.KeyValueConfig{Bucket: "settings", Replicas: 3, History: 3, LimitMarkerTTL: 2 * time.Second}),
		w.newBucket(depot, jetstream.KeyValueConfig{Bucket: "settings", Replicas: 1}),
		appLocks{w.newBucket(shop, jetstream.KeyValueConfig{Bucket: "locks", Replicas: 3, TTL: shortExpiry})},
		w.newObjects(shop, jetstream.ObjectStoreConfig{Bucket: "files", Replicas: 3, Compression: true}),
		w.newObjects(depot, jetstream.ObjectStoreConfig{Bucket: "files", Replicas: 1}),

		w.newMirror(origin.appStream, config{Name: "COPY", Replicas: 3, MaxBytes: 12 << 20}),
		w.newMirror(origin.appStream, config{Name: "RECENT_COPY", Replicas: 3, MaxAge: shortExpiry}),
		w.newSchedules(shop, config{Name: "TIMERS", Replicas: 3}),
	)
	w.addActivity("emptied", w.newEmptiedRoom())
	w.addActivity("logins", w.newLogins("busy"))
}

// prepareAccounts makes the servers take a round's snapshots while the streams have messages. If the round is
// idle, it then empties the streams.
func (w *world) prepareAccounts(r round) {
	w.t.Helper()
	room := w.activities["emptied"].(emptiedRoom)
	var emptiers []emptier
	for _, p := range w.programs.all {
		if e, ok := p.(emptier); ok {
			emptiers = append(emptiers, e)
		}
	}
	check(w.t, room.fill(w.timeout(), w.random))
	forEach(w, emptiers, func(ctx context.Context, e emptier, _ *rand.Rand) error { return call(ctx, e.tryWrite) })

	began := time.Now()
	var grown []program
	switch r.snapshot {
	case noSnapshot, byRestart:
		w.causeSnapshots(r.snapshot)
	case bySize:
		grown = w.chooseReplicated(6)
		for range 10 {
			check(w.t, room.publish(w.timeout(), "text", randomBytes(w.random, 900_000)))
		}
		w.waitRaftSnapshotOn(mostServers, "ROOM_emptied", began)
		w.outgrowLogs(mostServers, grown...)
	case byTimer:
		_, finish := w.startLoad(10 * usualPause)
		for _, e := range emptiers {
			if e.stream().isReplicated() {
				w.waitRaftSnapshotOn(mostServers, e.stream().name(), began)
			}
		}
		finish()
	}
	if r.isIdle {
		w.waitChecked() // so that the checks have seen the messages before they are removed
	}
	forEach(w, grown, func(ctx context.Context, p program, _ *rand.Rand) error {
		if _, isEmptier := p.(emptier); isEmptier && r.isIdle {
			return nil
		}
		return p.stream().purgeSubject(ctx, ballastSubject)
	})
	if r.isIdle {
		check(w.t, room.empty(w.timeout()))
		w.emptyStreams(emptiers...)
		busy := w.activities[[]string{"shop/JOBS", "shop/NEWS", "shop/ORDERS"}[w.random.IntN(3)]].(*appQueue)
		check(w.t, busy.addJobs(w.timeout(), w.random, 5))
	}
}

// chooseReplicated returns programs that publish in streams with three replicas.
func (w *world) chooseReplicated(count int) (chosen []program) {
	for _, at := range w.random.Perm(len(w.programs.all)) {
		p := w.programs.all[at]
		s := p.stream()
		takesBallast := s.config.Mirror == nil && (s.config.MaxBytes <= 0 || s.config.Discard == jetstream.DiscardOld)
		if s.isReplicated() && takesBallast && len(chosen) < count {
			chosen = append(chosen, p)
		}
	}
	return chosen
}

// outgrowLogs makes at least this number of servers take snapshots of these streams.
func (w *world) outgrowLogs(servers int, all ...program) {
	w.t.Helper()
	began := time.Now()
	forEach(w, all, func(ctx context.Context, p program, random *rand.Rand) error {
		s := p.stream()
		err := s.outgrowLog(ctx, random)
		if q, isQueue := p.(*appQueue); isQueue && len(q.workers) == 0 {
			s.forget(func(uint64, appMessage) bool { return true }) // nobody has an interest in them
		}
		return err
	})
	for _, p := range all {
		w.waitRaftSnapshotOn(servers, p.stream().name(), began)
	}
}

func (w *world) emptyStreams(all ...emptier) {
	w.t.Helper()
	forEach(w, all, func(ctx context.Context, e emptier, random *rand.Rand) error { return e.empty(ctx, random) })
	var names []string
	for _, e := range all {
		names = append(names, e.stream().name())
	}
	w.waitEmpty(names...)
}

func (w *world) messageDir(node int, s *appStream) string {
	return filepath.Join(w.StoreDir(node), "jetstream", "APP_"+s.account, "streams", s.config.Name, "msgs")
}

// blockFiles returns the paths of a stream's blocks on a node, oldest first.
func (w *world) blockFiles(node int, s *appStream) []string {
	w.t.Helper()
	paths := must(filepath.Glob(filepath.Join(w.messageDir(node, s), "*.blk")))(w.t)
	index := func(path string) int { return must(strconv.Atoi(strings.TrimSuffix(filepath.Base(path), ".blk")))(w.t) }
	slices.SortFunc(paths, func(a, b string) int { return index(a) - index(b) })
	return paths
}

// blockHistory watches the compressed blocks of a stream on n1, to prove that the test reaches what it claims to cover.
type blockHistory struct {
	w      *world
	stream *appStream
	sizes  map[string]uint64 // before compression, by path
	seen   struct{ compressed, compacted, removed int }
}

func (b *blockHistory) look() {
	now := map[string]uint64{}
	for _, path := range b.w.blockFiles(1, b.stream) {
		content, _ := os.ReadFile(path) // the server may have deleted it
		header, isCompressed := strings.CutPrefix(string(content), "cmp\x01")
		if !isCompressed {
			continue
		}
		now[path], _ = binary.Uvarint([]byte(header))
		if was, isKnown := b.sizes[path]; !isKnown {
			b.seen.compressed++
		} else if now[path] < was {
			b.seen.compacted++
		}
	}
	for path := range b.sizes {
		if _, err := os.Stat(path); err != nil {
			b.seen.removed++
		}
	}
	b.sizes = now
}
