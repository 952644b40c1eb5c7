package appstream

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/sys"
	"unibus.internal/internal/jsapi"
)

// SplitIdentity is a stream whose replicas differ in its time of creation, as an upload to several replicas leaves it. That time
// identifies the stream, so one that sources it copies everything again when the leader changes, or when a restart makes the times equal.
type SplitIdentity struct {
	Stream     string             `json:"stream"` // ACCOUNT/STREAM
	Endangered []EndangeredSource `json:"endangered"`
}

// EndangeredSource is a source in the same account that would get the messages of such a stream again.
type EndangeredSource struct {
	Stream   string `json:"stream"`
	Source   string `json:"source"`
	StartSeq uint64 `json:"opt_start_seq"` // with which it neither repeats nor skips
}

// SplitIdentities returns such streams of an account, as far as the servers respond within 2 s. Like [Retentions], it is for commands.
func SplitIdentities(ctx context.Context, servers sys.AppSurvey, account bus.AppAccount) ([]SplitIdentity, error) {
	first, err := requestIdentities(ctx, servers, account, false)
	suspects := findSplitIdentities(account, first)
	if err != nil || len(suspects) == 0 {
		return nil, err
	}
	// A new replica has its own time for a moment, so only what both responses show counts.
	second, err := requestIdentities(ctx, servers, account, true)
	return slices.DeleteFunc(findSplitIdentities(account, second), func(s SplitIdentity) bool {
		return !slices.ContainsFunc(suspects, func(suspect SplitIdentity) bool { return suspect.Stream == s.Stream })
	}), err
}

type identifiedReplica struct {
	jsapi.StreamInfo
	Name  string `json:"name"`
	Group string `json:"stream_raft_group"` // differs in a stream that was made anew
}

func requestIdentities(ctx context.Context, servers sys.AppSurvey, account bus.AppAccount, withConfig bool) (all []identifiedReplica, err error) {
	request := fmt.Sprintf(`{"account":%q,"streams":true,"raft":true,"config":%t}`, account.NATSAccount(), withConfig)
	byNode, err := askForStreams[identifiedReplica](ctx, servers, request)
	return slices.Concat(slices.Collect(maps.Values(byNode))...), err
}

func findSplitIdentities(account bus.AppAccount, all []identifiedReplica) (found []SplitIdentity) {
	byName := map[string][]identifiedReplica{}
	for _, r := range all {
		byName[r.Name] = append(byName[r.Name], r)
	}
	names := slices.Sorted(maps.Keys(byName))
	for _, name := range names {
		newest := slices.MaxFunc(byName[name], func(a, b identifiedReplica) int { return cmp.Compare(a.State.LastSeq, b.State.LastSeq) })
		if !slices.ContainsFunc(byName[name], func(r identifiedReplica) bool { return r.Group == newest.Group && !r.Created.Equal(newest.Created) }) {
			continue
		}
		split := SplitIdentity{Stream: bus.AppStream{Account: account, Name: name}.FullName(), Endangered: []EndangeredSource{}}
		for _, reader := range names {
			split.Endangered = append(split.Endangered, findEndangered(byName[reader], name)...)
		}
		found = append(found, split)
	}
	return found
}

// findEndangered takes the replicas of one stream. Only its leader is certain to tell its positions.
func findEndangered(replicas []identifiedReplica, origin string) (found []EndangeredSource) {
	for _, o := range replicas[0].Config.Sources {
		var next uint64
		for _, r := range replicas {
			next = max(next, r.NextOf(o))
		}
		if o.Name == origin && o.External == nil && o.Consumer == nil && next > 0 {
			found = append(found, EndangeredSource{Stream: replicas[0].Name, Source: o.Describe(), StartSeq: next})
		}
	}
	return found
}
