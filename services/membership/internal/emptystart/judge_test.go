package emptystart

import "testing"

// A replica is whole only with a proof, and is replaced only from a source that has all its messages.
func TestJudge(t *testing.T) {
	type input struct {
		Suspect
		Comparison
		leader, follower PeerReplica
		isRequested      bool
	}
	short := func(in *input) { in.leader.HasMore, in.follower.HasMore = true, true }
	secondIsEmpty := func(in *input) { in.PeersAgree, in.follower.IsTrusted = false, false }
	for name, c := range map[string]struct {
		change func(*input)
		want   Verdict
	}{
		"busy":                      {func(*input) {}, Replace},
		"short":                     {short, Replace},
		"still in its first copy":   {func(in *input) { in.IsCurrent = false }, Replace},
		"consumers still move":      {func(in *input) { in.LastDoubted, in.Group.Desired = 0, &struct{}{} }, Undecided},
		"not counted":               {func(in *input) { in.IsCounted = false }, Undecided},
		"a peer is missing":         {func(in *input) { in.follower = PeerReplica{} }, Undecided},
		"equal to both":             {func(in *input) { in.leader.IsEqual, in.follower.IsEqual = true, true }, Whole},
		"equal to one":              {func(in *input) { in.leader.IsEqual = true }, Replace},
		"consumed":                  {func(in *input) { in.leader.FirstSeq, in.follower.FirstSeq = 11, 11 }, Whole},
		"all but one consumed":      {func(in *input) { in.leader.FirstSeq, in.follower.FirstSeq = 11, 10 }, Replace},
		"consumers came first":      {func(in *input) { in.LastDoubted = 0 }, Whole},
		"prepared":                  {func(in *input) { in.IsPrepared = true }, Whole},
		"prepared, behind":          {func(in *input) { in.IsPrepared, in.IsCurrent = true, false }, Copying},
		"prepared, briefly short":   {func(in *input) { short(in); in.IsPrepared = true }, Undecided},
		"prepared, short":           {func(in *input) { short(in); in.IsPrepared, in.IsLasting = true, true }, Replace},
		"prepared, one keeps more":  {func(in *input) { in.IsPrepared, in.follower.HasMore = true, true }, Whole},
		"prepared, as short as one": {func(in *input) { secondIsEmpty(in); in.IsPrepared, in.leader.HasMore = true, true }, Undecided},
		"in memory":                 {func(in *input) { in.Config.Storage = "memory" }, Irreplaceable},
		"two replicas":              {func(in *input) { in.Config.Replicas, in.follower = 2, PeerReplica{} }, Irreplaceable},
		"peers differ":              {func(in *input) { in.PeersAgree = false }, Disputed},
		"a peer is not trusted":     {func(in *input) { in.follower.IsTrusted = false }, Disputed},
		"no peer leads":             {func(in *input) { in.leader.Leads = false }, Disputed},
		"the last copy":             {func(in *input) { in.leader.HasFewer = true }, Disputed},
		"requested, the last copy":  {func(in *input) { in.isRequested, in.leader.HasFewer = true, true }, Disputed},
		"requested, second empty":   {func(in *input) { secondIsEmpty(in); in.isRequested = true }, Replace},
		"requested, empty leader":   {func(in *input) { in.isRequested, in.PeersAgree, in.leader.IsTrusted = true, false, false }, Disputed},
	} {
		in := input{
			Suspect: Suspect{LastDoubted: 10}, Comparison: Comparison{PeersAgree: true, IsCounted: true, IsCurrent: true},
			leader: PeerReplica{FirstSeq: 5, IsTrusted: true, Leads: true}, follower: PeerReplica{FirstSeq: 5, IsTrusted: true},
		}
		in.Config.Replicas, in.Config.Storage = 3, "file"
		c.change(&in)
		in.Peers = []PeerReplica{in.leader}
		if in.follower != (PeerReplica{}) {
			in.Peers = append(in.Peers, in.follower)
		}
		if got := Judge(in.Suspect, in.Comparison, in.isRequested); got != c.want {
			t.Errorf("%s: verdict %d, want %d", name, got, c.want)
		}
	}
}
