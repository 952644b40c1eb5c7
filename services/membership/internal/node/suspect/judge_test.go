package suspect

import (
	"testing"
	"time"
)

// A replica is whole only with a proof, and is replaced only from a source that has all its messages.
func TestJudge(t *testing.T) {
	type input struct {
		Suspect
		Comparison
		JudgeOptions
		leader, follower Peer
	}
	busy := func(first uint64) History {
		return each(2, 0, func(s uint64) Counts { return holding(first-1+s, 20, first+18+s) })
	}
	equal := resting(2, holding(5, 6, 10))
	short := func(in *input) { in.leader.HasMore, in.follower.HasMore = Certain, Certain }
	secondIsShort := func(in *input) { in.BetweenPeers, in.follower.IsTrusted = Certain, false }
	bothHadForgotten := func(in *input) {
		secondIsShort(in)
		in.HadForgottenConsumers, in.leader.HasMore = true, Lasting
	}
	behind := func(in *input) { in.Local = resting(2, Counts{IsBehind: true}) }
	loneConsumer := func(in *input) {
		in.Consumers = make([]Consumer, 1)
		in.Consumers[0].Config.Durable, in.Consumers[0].Config.Replicas, in.Consumers[0].Delivered.Count = "c", 1, 1
	}
	for name, c := range map[string]struct {
		change func(*input)
		want   Verdict
	}{
		"busy":                      {func(*input) {}, Replace},
		"short":                     {short, Replace},
		"it may yet be consumed":    {func(in *input) { in.Since = start.Add(-time.Second) }, Undecided},
		"still in its first copy":   {behind, Replace},
		"consumers still move":      {func(in *input) { in.LastSuspectSeq, in.Group.Desired = 0, &struct{}{} }, Undecided},
		"not counted":               {func(in *input) { in.Local = nil }, Undecided},
		"not compared":              {func(in *input) { in.IsSafeCopy, in.leader.HasMore = true, Unknown }, Undecided},
		"a peer is missing":         {func(in *input) { in.follower = Peer{} }, Undecided},
		"a peer is behind":          {func(in *input) { in.follower.History = resting(2, Counts{IsBehind: true}) }, Undecided},
		"equal to both":             {func(in *input) { in.Local, in.leader.History, in.follower.History = equal, equal, equal }, Complete},
		"equal to one":              {func(in *input) { in.Local, in.leader.History = equal, equal }, Replace},
		"consumed":                  {func(in *input) { in.leader.History, in.follower.History = busy(11), busy(11) }, Complete},
		"all but one consumed":      {func(in *input) { in.leader.History, in.follower.History = busy(11), busy(10) }, Replace},
		"consumers came first":      {func(in *input) { in.LastSuspectSeq = 0 }, Complete},
		"prepared":                  {func(in *input) { in.IsSafeCopy = true }, Complete},
		"prepared, behind":          {func(in *input) { behind(in); in.IsSafeCopy = true }, Copying},
		"prepared, short":           {func(in *input) { short(in); in.IsSafeCopy = true }, Undecided},
		"prepared, one keeps more":  {func(in *input) { in.IsSafeCopy, in.follower.HasMore = true, Certain }, Complete},
		"prepared, as short as one": {func(in *input) { secondIsShort(in); in.IsSafeCopy, in.leader.HasMore = true, Certain }, Undecided},
		"in memory":                 {func(in *input) { in.Config.Storage = "memory" }, Irreplaceable},
		"two replicas":              {func(in *input) { in.Config.Replicas, in.follower = 2, Peer{} }, Irreplaceable},
		"peers differ":              {func(in *input) { in.BetweenPeers = Likely }, NoSafeSource},
		"peers are not compared":    {func(in *input) { in.BetweenPeers = Unknown }, NoSafeSource},
		"a peer is not trusted":     {func(in *input) { in.follower.IsTrusted = false }, NoSafeSource},
		"no peer leads":             {func(in *input) { in.Group.Leader = "n3" }, NoSafeSource},
		"the last copy":             {func(in *input) { in.leader.HasFewer = Likely }, NoSafeSource},
		"a lone consumer":           {loneConsumer, WouldRewindConsumer},
		"one without a position":    {func(in *input) { loneConsumer(in); in.ProtectConsumerPositions = false }, Replace},
		"two had forgotten":         {bothHadForgotten, Replace},
		"forgotten, the last copy":  {func(in *input) { bothHadForgotten(in); in.leader.HasFewer = Likely }, NoSafeSource},
		"forgotten, short leader":   {func(in *input) { bothHadForgotten(in); in.Group.Leader = "n2" }, NoSafeSource},
		"requested, lone consumer":  {func(in *input) { loneConsumer(in); in.IsRequested = true }, Replace},
		"requested, the last copy":  {func(in *input) { in.IsRequested, in.leader.HasFewer = true, Likely }, NoSafeSource},
		"requested, second short":   {func(in *input) { secondIsShort(in); in.IsRequested = true }, Replace},
		"requested, short leader":   {func(in *input) { in.IsRequested, in.BetweenPeers, in.leader.IsTrusted = true, Certain, false }, NoSafeSource},
	} {
		in := input{
			LastSuspectSeq: 10, Local: busy(5), BetweenPeers: None, ProtectConsumerPositions: true,
			leader:   Peer{Node: "n1", History: busy(5), HasMore: None, HasFewer: None, IsTrusted: true},
			follower: Peer{Node: "n2", History: busy(5), HasMore: None, HasFewer: None, IsTrusted: true},
		}
		in.Config.Replicas, in.Config.Storage, in.Group.Leader = 3, "file", "n1"
		c.change(&in)
		in.Peers = []Peer{in.leader}
		if in.follower.Node != "" {
			in.Peers = append(in.Peers, in.follower)
		}
		if got := Judge(in.Suspect, in.Comparison, in.JudgeOptions, start); got != c.want {
			t.Errorf("%s: verdict %d, want %d", name, got, c.want)
		}
	}
}
