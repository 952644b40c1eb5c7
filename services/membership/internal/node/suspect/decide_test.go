package suspect

import (
	"strings"
	"testing"
	"time"
)

// The server restarts only within all bounds. Otherwise the node warns, and nothing that a program can do keeps the gate closed.
func TestDecide(t *testing.T) {
	only := func(v Verdict, waited time.Duration) func(*Facts) {
		return func(f *Facts) { f.Verdicts, f.WaitedFor, f.ComparedFor = map[Verdict]int{v: 1}, waited, waited }
	}
	short := func(change func(*Facts)) func(*Facts) {
		return func(f *Facts) { f.IsEmptyStart = false; change(f) }
	}
	for name, c := range map[string]struct {
		change func(*Facts)
		want   string
	}{
		"all is ready":          {func(*Facts) {}, "replaces restarts waits warns"},
		"no permit for long":    {only(Replace, time.Hour), "replaces restarts warns"},
		"nothing in doubt":      {func(f *Facts) { f.Verdicts = nil }, ""},
		"a new cluster":         {func(f *Facts) { *f = Facts{IsListComplete: true, PeerStartedEmpty: true} }, ""},
		"no stream yet":         {func(f *Facts) { *f = Facts{} }, "waits"},
		"consumers are missing": {func(f *Facts) { f.IsListComplete = false }, "waits warns"},
		"never listed":          {func(f *Facts) { f.IsListComplete, f.WaitedFor = false, time.Hour }, "warns"},
		"a peer is down":        {func(f *Facts) { f.PeersServing, f.PeersDownFor = false, time.Hour }, "waits warns"},
		"two empty nodes":       {func(f *Facts) { f.PeerStartedEmpty, f.WaitedFor = true, time.Hour }, "waits warns command"},
		"a second restart":      {func(f *Facts) { f.HasRestarted = true }, "warns command"},
		"a memory stream":       {func(f *Facts) { f.HasOnlyCopyInMemory = true }, "warns command"},
		"no space":              {func(f *Facts) { f.HasSpace = false }, "warns command"},
		"no stop command":       {func(f *Facts) { f.CanRestart = false }, "warns command"},
		"requested":             {func(f *Facts) { f.IsRequested, f.HasRestarted, f.PeerStartedEmpty = true, true, true }, "replaces waits warns command"},
		"requested, peer down":  {func(f *Facts) { f.IsRequested, f.PeersServing = true, false }, "waits warns"},
		"one is undecided":      {func(f *Facts) { f.Verdicts[Undecided] = 1 }, "waits warns"},
		"one stays undecided":   {func(f *Facts) { f.Verdicts[Undecided], f.ComparedFor = 1, time.Minute }, "replaces restarts waits warns"},
		"copying":               {only(Copying, 4*time.Minute), "waits warns"},
		"copying for ever":      {only(Copying, 5*time.Minute), "warns"},
		"undecided for ever":    {only(Undecided, 5*time.Minute), "warns"},
		"disputed for ever":     {only(NoSafeSource, 5*time.Minute), "warns"},
		"irreplaceable":         {only(Irreplaceable, 0), "warns"},

		"short":                            {short(func(*Facts) {}), "replaces restarts waits warns"},
		"short, the last restart of a day": {short(func(f *Facts) { f.RestartsInLastDay = 2 }), "replaces restarts waits warns"},
		"short, one too many":              {short(func(f *Facts) { f.RestartsInLastDay = 3 }), "warns refill"},
		"short, requested":                 {short(func(f *Facts) { f.RestartsInLastDay, f.IsRequested = 3, true }), "replaces waits warns refill"},
		"short, requested, one disputed":   {short(func(f *Facts) { f.IsRequested, f.ComparedFor, f.Verdicts[NoSafeSource] = true, time.Hour, 1 }), "waits warns"},
		"short, a memory stream":           {short(func(f *Facts) { f.HasOnlyCopyInMemory = true }), "warns refill"},
		"short, a peer restarts":           {short(func(f *Facts) { f.PeersServing = false }), "waits warns"},
		"short, a peer is gone":            {short(func(f *Facts) { f.PeersServing, f.PeersDownFor = false, time.Minute }), "warns"},
		"short, disputed":                  {short(only(NoSafeSource, time.Minute)), "warns refill"},
		"short, a lone consumer":           {short(only(WouldRewindConsumer, 0)), "warns refill"},
	} {
		f := Facts{Node: "n3", IsEmptyStart: true, IsListComplete: true, Verdicts: map[Verdict]int{Replace: 2}, PeersServing: true, CanRestart: true, HasSpace: true}
		c.change(&f)
		d := Decide(f)
		var got []string
		add := func(is bool, word string) {
			if is {
				got = append(got, word)
			}
		}
		add(d.ShouldReplace, "replaces")
		add(d.ShouldRestart, "restarts")
		if s := d.Status; s != nil {
			add(s.BlocksRestarts, "waits")
			add(s.IsWarning, "warns")
			add(s.Next == "unibusctl cluster refill n3 --stream _interest_", "command")
			add(s.Next == "unibusctl cluster refill n3 --stream _in_doubt_", "refill")
		}
		if strings.Join(got, " ") != c.want || (d.Status == nil) != (c.want == "") {
			t.Errorf("%s: %v (%+v), want %q", name, got, d.Status, c.want)
		}
	}
}

// By this command, unibusctl recognises a repair that needs no operator. If this test fails, restore the text.
func TestWaitCommandIsTheOneThatUnibusctlMatches(t *testing.T) {
	if waitCommand != "unibusctl cluster wait" {
		t.Errorf("it was reworded to %q", waitCommand)
	}
}

// Streams with five replicas can't be repaired either, so the reason must not claim that they have two.
func TestIrreplaceableReasonCoversAnyReplicaCount(t *testing.T) {
	status := Decide(Facts{IsListComplete: true, PeersServing: true, Verdicts: map[Verdict]int{Irreplaceable: 1}}).Status
	if !strings.Contains(status.What, "don't have exactly three replicas") {
		t.Errorf("the status is %q", status.What)
	}
}
