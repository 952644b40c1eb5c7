package damage

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	mathrand "math/rand/v2"
	"os"
	"slices"
	"strconv"
	"testing"
	"time"

	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/room/files"
	"unibus.internal/test/cluster"
	"unibus.internal/test/fault"
	"unibus.internal/test/tier"
)

// damageCase is one cell of the damage matrix.
type damageCase struct {
	kind, file, stream string
	running            bool
}

func (c damageCase) String() string {
	return fmt.Sprintf("%s %s of %s", c.kind, c.file, c.stream)
}

// roundsPerCluster limits the size of the room and the audit log, which every round enlarges.
const roundsPerCluster = 10

func matrixStreams() []string {
	return []string{stream.Name(stream.Users), "ROOM_matrix", stream.Name(stream.RoomKeys), files.Stream, stream.Audit}
}

// damageCases returns all 200 cases in the order of a seed.
func damageCases(seed uint64) (all []damageCase) {
	for _, kind := range []string{"truncate", "zero", "flip", "delete"} {
		for _, file := range []string{fault.NewestBlock, fault.OlderBlock, fault.IndexFile, fault.RaftLog, fault.RaftSnapshot} {
			for _, name := range matrixStreams() {
				all = append(all, damageCase{kind, file, name, false}, damageCase{kind, file, name, true})
			}
		}
	}
	mathrand.New(mathrand.NewPCG(seed, 0)).Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all
}

// damageRounds packs cases into rounds. A round damages several streams of one node at once, each in one place.
func damageRounds(cases []damageCase) (rounds [][]damageCase) {
	for _, c := range cases {
		i := slices.IndexFunc(rounds, func(round []damageCase) bool {
			return round[0].running == c.running && killsNode(round[0]) == killsNode(c) &&
				!slices.ContainsFunc(round, func(o damageCase) bool { return o.stream == c.stream })
		})
		if i < 0 {
			i, rounds = len(rounds), append(rounds, nil)
		}
		rounds[i] = append(rounds[i], c)
	}
	return rounds
}

// killsNode reports whether the node is killed before the damage. A server that stops in order leaves an empty log.
func killsNode(c damageCase) bool { return !c.running && c.file == fault.RaftLog }

func numberFromEnv(t *testing.T, name string, fallback int) int {
	n, err := strconv.Atoi(cmp.Or(os.Getenv(name), strconv.Itoa(fallback)))
	if err != nil || n < 0 {
		t.Fatalf("%s is no number", name)
	}
	return n
}

// TestDamageMatrix damages files of one node: truncate, zero, flip or delete × newest block, older block, index, Raft
// log or snapshot × five streams × while it is stopped or running. Then that node is offered the leadership, and the
// others reboot in turn and catch up from a snapshot. No confirmed message and no revoke may be lost, and within 60 s
// the node must say that it is damaged, until cluster refill --stream has compared the replicas.
//
// UNIBUS_DAMAGE_SEED orders the 200 cases, and packs them into 40 rounds. UNIBUS_DAMAGE_CASES is how many of them
// run, after the first UNIBUS_DAMAGE_SKIP. A round takes about a minute.
func TestDamageMatrix(t *testing.T) {
	tier.Long(t, tier.Disk)
	testDamageMatrix(t, 25)
}

// What TestDamageMatrix checks also holds in 50 cases.
func TestDamageMatrixInFiftyCases(t *testing.T) {
	tier.Long(t, tier.Disk, tier.Rotation)
	testDamageMatrix(t, 50)
}

func testDamageMatrix(t *testing.T, cases int) {
	t.Parallel()
	seed := numberFromEnv(t, "UNIBUS_DAMAGE_SEED", int(tier.Seed(t)))
	t.Logf("UNIBUS_DAMAGE_SEED=%d", seed)
	all := slices.Concat(damageRounds(damageCases(uint64(seed)))...)
	all = all[min(len(all), numberFromEnv(t, "UNIBUS_DAMAGE_SKIP", 0)):]
	rounds := damageRounds(all[:min(len(all), numberFromEnv(t, "UNIBUS_DAMAGE_CASES", cases))])
	for i, part := range slices.Collect(slices.Chunk(rounds, roundsPerCluster)) {
		// A repeated name would get a #, which no path in a server's configuration may have.
		t.Run(fmt.Sprint("cluster", i+1), func(t *testing.T) {
			w := newDamageWorld(t, cluster.Options{}, matrixStreams()...)
			for n, round := range part {
				w.runRound(1+(n+2)%3, round)
			}
		})
	}
}

// TestDamageStaysOnItsNode is one case of the matrix: without the check of the store, the two healthy nodes lose half
// of the room when they reboot. If all nodes have lost a message nevertheless, check --deep must say so.
func TestDamageStaysOnItsNode(t *testing.T) {
	tier.Slow(t, tier.Disk)
	t.Parallel()
	w := startDamageWorld(t, cluster.Options{}, []string{"ROOM_matrix"})
	if cluster.Full {
		w.allowServerStops()
	}
	w.runRound(3, []damageCase{{kind: "truncate", file: fault.OlderBlock, stream: "ROOM_matrix"}})

	w.cli(0, "", "room", "delete-message", "matrix", "3", "--yes")
	cluster.WaitFor(t, time.Minute, "a deletion behind the back of unibus", func() error {
		s, err := w.js("ROOM_matrix").Stream(t.Context(), "ROOM_matrix")
		if err == nil {
			err = s.DeleteMsg(t.Context(), 5)
		}
		return err
	})
	w.cli(2, "CRITICAL: room matrix has lost 1 messages on all nodes: 5;", "cluster", "check", "--deep")
}

// TestDamageOnTwoNodes damages one room on each of two running nodes, and then the servers' list of streams on one.
// The two must restart one after the other, so that the bus keeps its quorum, and both must warn.
func TestDamageOnTwoNodes(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	w := newDamageWorld(t, cluster.Options{}, "ROOM_matrix", "ROOM_second")
	w.confirmMore()
	w.waitChecked(2)
	w.waitChecked(3)
	damaged := map[int]string{2: "ROOM_matrix", 3: "ROOM_second"}
	before := map[int]int{}
	for node, name := range damaged {
		w.offerLeadership(node, name)
		before[node] = w.PID(node, cluster.NATS)
	}
	for node, name := range damaged {
		fault.DamageFile(t, "truncate", w.fileOf(node, damageCase{file: fault.OlderBlock, stream: name}))
	}
	cluster.WaitFor(t, 3*time.Minute, "both servers to restart", func() error {
		if !w.Alive(2, cluster.NATS) && !w.Alive(3, cluster.NATS) {
			t.Fatal("two servers are stopped at once")
		}
		for node := range damaged {
			if !w.Alive(node, cluster.NATS) { // as long as under the units, so that a second stop would be seen
				cluster.Hold(t, 8*time.Second, "the other server to run", func() error { return w.running(5 - node) })
				w.startServers()
			}
		}
		if w.PID(2, cluster.NATS) == before[2] || w.PID(3, cluster.NATS) == before[3] {
			return errors.New("not yet")
		}
		return nil
	})
	w.waitHealthy()
	for node, name := range damaged {
		w.waitWarning(node, name, time.Now())
	}
	w.cli(3, "damage was found", "cluster", "gate", "--inventory", w.Inventory())
	w.verify()
	for node, name := range damaged {
		w.repair(node, name)
	}

	w.Term(1)
	fault.DamageFile(t, "flip", w.fileOf(1, damageCase{file: fault.RaftSnapshot, stream: "_meta_"}))
	w.startServers()
	w.waitWarning(1, "_meta_", time.Now())
	w.waitHealthy()
	w.verify()
	w.repair(1, "_meta_")
	w.waitUndamaged()
	w.cli(0, "open", "cluster", "gate", "--inventory", w.Inventory())
}

// runRound damages one node, tries to spread the damage, and repairs the node.
func (w *damageWorld) runRound(victim int, round []damageCase) {
	t, began := w.t, time.Now()
	t.Logf("n%d, running: %v: %v", victim, round[0].running, round)
	if slices.ContainsFunc(round, func(c damageCase) bool { return c.running && w.fileOf(victim, c) == "" }) {
		w.Term(victim) // a server writes its snapshots and indexes only every two minutes, and when it stops
		w.waitHealthy()
	}
	if round[0].running { // the worst moment: it leads
		for _, c := range round {
			w.offerLeadership(victim, c.stream)
		}
	}
	versions := map[damageCase]string{}
	for _, c := range round {
		versions[c] = w.versionOf(victim, c)
	}
	w.confirmMore()
	switch {
	case round[0].running:
		w.waitChecked(victim)
	case killsNode(round[0]):
		w.waitChecked(victim)
		w.Kill(victim)
	default:
		w.Term(victim)
	}
	for _, c := range round {
		fault.DamageFile(t, c.kind, w.fileOf(victim, c))
		if c.file == fault.IndexFile {
			versions[c] = w.versionOf(victim, c)
		}
	}
	damagedAt := time.Now()
	w.startServers()

	// Blocks first: how long the node leads with lost messages is the window that the threat model states.
	inBlock := func(c damageCase) int { return map[string]int{fault.NewestBlock: 1, fault.OlderBlock: 1}[c.file] }
	slices.SortStableFunc(round, func(a, b damageCase) int { return inBlock(b) - inBlock(a) })
	var reported []string
	for _, c := range round {
		// The server itself deletes an index at times, and makes it anew from the blocks. It may also have replaced
		// a file before anybody has read it.
		harmless := func() bool {
			replaceable := c.file == fault.RaftLog || (c.running && (c.file == fault.IndexFile || c.file == fault.RaftSnapshot))
			return (c.file == fault.IndexFile && c.kind == "delete") ||
				(replaceable && !slices.Contains([]string{"", versions[c]}, w.versionOf(victim, c)))
		}
		if !w.waitNotice(victim, c.stream, damagedAt, harmless) {
			t.Logf("%s: harmless, and not reported", c)
			continue
		}
		reported = append(reported, c.stream)
		if c.running && inBlock(c) == 1 {
			w.waitSteppedDown(victim, c.stream)
			t.Logf("%s: window %s", c, time.Since(damagedAt).Round(100*time.Millisecond))
		}
	}
	for _, name := range reported {
		w.waitWarning(victim, name, damagedAt)
	}
	t.Logf("the operator is told after %s", time.Since(damagedAt).Round(100*time.Millisecond))
	w.waitSetAside(victim)

	for _, other := range w.Nodes() {
		if other == victim {
			continue
		}
		w.waitHealthy()
		w.Term(other)
		for _, c := range round {
			w.offerLeadership(victim, c.stream)
			w.forceSnapshot(c.stream)
		}
	}
	w.waitHealthy()
	w.verify()
	for _, name := range reported {
		w.repair(victim, name)
	}
	w.waitUndamaged()
	t.Logf("the round took %s", time.Since(began).Round(time.Second))
}

// fileOf returns the file of a case, or "".
func (w *damageWorld) fileOf(node int, c damageCase) string {
	return fault.ReplicaFile(w.Cluster, node, c.stream, c.file)
}

// versionOf returns a text that changes when the server writes a new index, or a new snapshot in place of its log.
func (w *damageWorld) versionOf(node int, c damageCase) string {
	if c.file != fault.IndexFile {
		return w.fileOf(node, damageCase{file: fault.RaftSnapshot, stream: c.stream})
	}
	data, _ := os.ReadFile(w.fileOf(node, c))
	return string(data)
}

// randomBytes returns bytes that a server cannot compress.
func randomBytes(n int) []byte {
	data := make([]byte, n)
	_, _ = rand.Read(data)
	return data
}
