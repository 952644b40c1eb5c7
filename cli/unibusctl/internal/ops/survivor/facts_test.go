package survivor

import (
	"strings"
	"testing"
	"time"

	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

func nodeNamed(name string) inventory.Node {
	return inventory.Node{Name: name, SSH: "root@host-" + name}
}

// afterFailure returns the facts about two empty hosts beside the running survivor n3.
func afterFailure() facts {
	host := func(name string) *remote.Host { return &remote.Host{Node: nodeNamed(name), State: remote.State} }
	running := remote.StoreState{HasStore: true, HasStreams: true, IsStarted: true, IsServerRunning: true}
	return facts{
		survivor: survivorFacts{Host: host("n3"), StoreState: running},
		newNodes: []newNode{{Host: host("n1")}, {Host: host("n2")}},
	}
}

// assertError checks that err contains want, or is nil if want is empty.
func assertError(t *testing.T, err error, want string) {
	t.Helper()
	if (err == nil) != (want == "") || (err != nil && !strings.Contains(err.Error(), want)) {
		t.Errorf("got %v, want %q", err, want)
	}
}

func TestCheckStores(t *testing.T) {
	interrupted := remote.SurvivorState{Record: []byte("{}"), CopiedAt: recordedAt}
	protected := remote.StoreState{HasStore: true, IsStarted: true, HasOwnRoute: true}
	unprotected := remote.StoreState{HasStore: true, IsStarted: true}
	filled := remote.StoreState{HasStore: true, HasStreams: true, IsStarted: true}

	for _, tt := range []struct {
		name         string
		progress     remote.SurvivorState
		n1           remote.StoreState
		wantError    string
		wantsRestart bool
	}{
		{name: "two empty hosts", wantsRestart: true},
		{name: "interrupted after the copy", progress: interrupted, wantsRestart: true},
		{name: "interrupted before a start", progress: interrupted, n1: remote.StoreState{HasOwnRoute: true}, wantsRestart: true},
		{name: "interrupted after a start", progress: interrupted, n1: protected},
		{name: "interrupted after the route was removed", progress: interrupted, n1: filled},
		{name: "started by a reboot", n1: unprotected, wantError: "n1 was started without data"},
		{name: "started by a reboot after an interruption", progress: interrupted, n1: unprotected, wantError: "n1 was started without data"},
		{name: "started manually", n1: protected, wantError: "n1 was started without data"},
		{name: "waiting for its disk", n1: remote.StoreState{IsStarted: true}, wantError: "n1 must be stopped"},
		{name: "not lost", n1: filled, wantError: "has streams"},
		{name: "an older copy", progress: remote.SurvivorState{CopiedAt: recordedAt}, wantError: "does not overwrite"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			f := afterFailure()
			f.survivor.SurvivorState = tt.progress
			f.newNodes[0].StoreState = tt.n1

			assertError(t, f.checkStores(), tt.wantError)
			if got := f.restartsSurvivor(); tt.wantError == "" && got != tt.wantsRestart {
				t.Errorf("restartsSurvivor() = %t", got)
			}
		})
	}
}

func TestSurvivorNeedsStreams(t *testing.T) {
	f := afterFailure()
	f.survivor.HasStreams = false
	assertError(t, f.checkStores(), "n3 has no streams")
}

func TestCheckSpace(t *testing.T) {
	const gib = 1 << 30
	store := remote.Disk{FreeBytes: gib, UsedBytes: 10 * gib}

	assertError(t, checkSpace("n3", store, remote.Disk{FreeBytes: 11 * gib}, true /* needsCopy */), "")
	assertError(t, checkSpace("n3", store, remote.Disk{FreeBytes: 10 * gib}, true /* needsCopy */), "for a copy of its data")
	assertError(t, checkSpace("n3", store, remote.Disk{}, false /* needsCopy */), "")

	// An unfinished copy is deleted first.
	assertError(t, checkSpace("n3", store, remote.Disk{FreeBytes: 5 * gib, UsedBytes: 6 * gib}, true /* needsCopy */), "")

	store.FreeBytes = minFreeBytes - 1
	assertError(t, checkSpace("n3", store, remote.Disk{FreeBytes: 11 * gib}, false /* needsCopy */), "With a full disk")
}

// A replacement that was never finished leaves its record and its copy behind, perhaps until the next failure.
func TestOutdatedCopyIsRejected(t *testing.T) {
	s := afterFailure().survivor
	writtenAt := func(at time.Time, isApp bool) serverStore {
		return storeWith(map[string]replica{"stream": {Messages: 1, LastTime: at, isApp: isApp}})
	}
	earlier, later := recordedAt.Add(-time.Minute), recordedAt.Add(time.Minute)
	assertError(t, s.checkCopy(writtenAt(later, false /* isApp */)), "") // there is no copy yet

	s.CopiedAt = recordedAt
	assertError(t, s.checkCopy(writtenAt(earlier, false /* isApp */)), "")
	assertError(t, s.checkCopy(writtenAt(later, true /* isApp */)), "")
	assertError(t, s.checkCopy(writtenAt(later, false /* isApp */)), "n3 has newer data than its copy")
}

func TestOtherKeysAreRejected(t *testing.T) {
	for kind, want := range map[applied.Kind]string{applied.Account: "", applied.Key: "need the keys that n3 has", applied.CA: "need the keys that n3 has"} {
		f := afterFailure()
		f.divergence.Changes = []applied.Change{{Item: applied.Item(kind + " name")}}
		assertError(t, f.checkKeys(), want)
	}
}

func TestMemoryStreamsNeedConsent(t *testing.T) {
	f := afterFailure()
	assertError(t, f.checkConsent(Options{}), "")

	f.memoryStreams = []string{"shop/CACHE", "shop/LOCKS"}
	const want = "stopping n3 empties these memory streams: shop/CACHE, shop/LOCKS"
	assertError(t, f.checkConsent(Options{AcceptsLosses: true}), want)
	assertError(t, f.checkConsent(Options{EmptiesMemoryStreams: true}), "")
	if warnings := strings.Join(f.warnings(), "\n"); !strings.Contains(warnings, want) {
		t.Errorf("the plan doesn't name them:\n%s", warnings)
	}
}

func TestOtherProgramsNeedConsent(t *testing.T) {
	f := afterFailure()
	f.divergence.Programs = []string{"nats-server"}
	assertError(t, f.checkConsent(Options{}), "other binaries than n3 has: nats-server")
	assertError(t, f.checkConsent(Options{AllowsOtherPrograms: true}), "")
}

func TestCheckSuccessors(t *testing.T) {
	inv := &inventory.Inventory{Path: "nodes.env", Nodes: []inventory.Node{nodeNamed("n1"), nodeNamed("n2"), nodeNamed("n3")}}
	first := Successor{Node: "n1", Login: "root@host-n1"}
	second := Successor{Node: "n2", Login: "deploy@host-n2"}

	assertError(t, checkSuccessors(inv, [2]Successor{first, second}), "")
	assertError(t, checkSuccessors(inv, [2]Successor{first, first}), "named twice")
	assertError(t, checkSuccessors(inv, [2]Successor{first, {Node: "n9", Login: "root@host-n2"}}), "n9")
	assertError(t, checkSuccessors(inv, [2]Successor{first, {Node: "n2", Login: "root@host-n3"}}), "must keep their addresses")

	inv.Nodes = append(inv.Nodes, nodeNamed("n4"))
	assertError(t, checkSuccessors(inv, [2]Successor{first, second}), "only in a cluster of three")
}
