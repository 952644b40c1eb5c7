package gate

import (
	"slices"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/natsd/sys"
)

func shopWith(streams ...bus.AppStream) bus.AppAccountList {
	return bus.AppAccountList{Accounts: []bus.AppAccountInfo{{Name: "shop", Streams: streams}}}
}

func shopStream(name string, on ...string) bus.AppStream {
	return bus.AppStream{Account: "shop", Name: name, Nodes: on}
}

// A copy on another node counts only if it works, and files count even if the server has not loaded them.
func TestLastCopies(t *testing.T) {
	list := shopWith(shopStream("ALL", "n1", "n2", "n3"), shopStream("ELSEWHERE", "n2"), shopStream("ONE", "n1"),
		shopStream("COPYING", "n1", "n2"), shopStream("UNLOADED_PAIR", "n3"))
	stored := []bus.AppStream{shopStream("ALL"), shopStream("UNLOADED"), shopStream("UNLOADED_PAIR")}
	faults := map[string][]sys.StoreFault{"n2": {{Stream: "shop/ALL"}, {Stream: "shop/COPYING", Kind: sys.FaultCopying}}}
	if got := nodes.NameStreams(lastCopies("n1", stored, list, faults)); got != "shop/COPYING, shop/ONE, shop/UNLOADED" {
		t.Errorf("the last copies are %s", got)
	}
	faults["n3"] = []sys.StoreFault{{Stream: "shop/ALL"}, {Stream: "shop/UNLOADED_PAIR"}}
	streams := lastCopies("n1", stored, list, faults)
	if got := nodes.NameStreams(streams); got != "shop/ALL, shop/COPYING, shop/ONE, shop/UNLOADED, shop/UNLOADED_PAIR" {
		t.Errorf("with faults on both peers, the last copies are %s", got)
	}

	// A resync uses a stream's list of nodes to tell whether it has replicas elsewhere.
	hasPeer := func(s bus.AppStream) bool {
		return slices.ContainsFunc(s.Nodes, func(n string) bool { return n != "n1" })
	}
	replicated := slices.DeleteFunc(streams, func(s bus.AppStream) bool { return !hasPeer(s) })
	if got := nodes.NameStreams(replicated); got != "shop/ALL, shop/COPYING, shop/UNLOADED_PAIR" {
		t.Errorf("the last copies with replicas elsewhere are %s", got)
	}
}

func TestRestartNamesOnlyTheMemoryStreamsThatItEmpties(t *testing.T) {
	list := shopWith(
		bus.AppStream{Account: "shop", Name: "CACHE", Nodes: []string{"n1"}, Memory: true, SingleReplica: true},
		bus.AppStream{Account: "shop", Name: "FILE", Nodes: []string{"n1"}, SingleReplica: true},
		bus.AppStream{Account: "shop", Name: "SHARED", Nodes: []string{"n1", "n2", "n3"}, Memory: true},
	)

	want := []string{"n1 has the only replica of shop/CACHE, in memory: a restart loses those messages"}
	if got := MemoryWarnings(list, "n1"); !slices.Equal(got, want) {
		t.Errorf("the warnings for n1 are %q", got)
	}
	if got := MemoryWarnings(list, "n2"); got != nil {
		t.Errorf("the warnings for n2 are %q", got)
	}
}

func TestQuietHidesOutagesButNotLosses(t *testing.T) {
	list := shopWith(
		bus.AppStream{Account: "shop", Name: "CACHE", Nodes: []string{"n1"}, Memory: true, SingleReplica: true},
		bus.AppStream{Account: "shop", Name: "FILE", Nodes: []string{"n1"}, SingleReplica: true},
	)

	for _, isQuiet := range []bool{false, true} {
		var stderr strings.Builder
		WarnOfRestart(&term.Console{Err: term.NewScreen(&stderr), Quiet: isQuiet}, list, "n1")
		if got := stderr.String(); !strings.Contains(got, "shop/CACHE") || strings.Contains(got, "shop/FILE") == isQuiet {
			t.Errorf("with Quiet set to %t, the warnings are %q", isQuiet, got)
		}
	}
}
