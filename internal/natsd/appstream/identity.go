package appstream

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/sys"
)

// SplitIdentity describes a stream whose replicas have different creation times, which happens when a snapshot is
// uploaded to several replicas. nats-server identifies a stream by that time. A stream that sources it therefore copies
// every message again when the leader changes, or when a restart makes the times equal.
type SplitIdentity struct {
	Stream     string             `json:"stream"` // ACCOUNT/STREAM
	Endangered []EndangeredSource `json:"endangered" doc:"Streams that use this one as a source, and may copy its messages twice."`
}

// EndangeredSource is a stream in the same account that sources a SplitIdentity stream, and so could receive its
// messages twice.
type EndangeredSource struct {
	Stream   string `json:"stream"`
	Source   string `json:"source"`
	StartSeq uint64 `json:"opt_start_seq" doc:"The start sequence that neither repeats nor skips messages."`
}

// SplitIdentities returns the account's streams whose replicas disagree on the creation time, judging by the servers
// that respond within 2 s. The responses can be very large, so call it only from commands and not from services (see
// [Retentions]).
func SplitIdentities(ctx context.Context, servers sys.AppSurvey, account bus.AppAccount) ([]SplitIdentity, error) {
	first, err := requestIdentities(ctx, servers, account, sys.JszRequest{RaftGroups: true})
	suspects := findSplitIdentities(account, first)
	if err != nil || len(suspects) == 0 {
		return nil, err
	}
	// A new replica briefly has a creation time of its own, so ask again and keep only the streams that were split both
	// times.
	second, err := requestIdentities(ctx, servers, account, sys.JszRequest{RaftGroups: true, Configs: true})
	return slices.DeleteFunc(findSplitIdentities(account, second), func(s SplitIdentity) bool {
		return !slices.ContainsFunc(suspects, func(suspect SplitIdentity) bool { return suspect.Stream == s.Stream })
	}), err
}

// requestIdentities returns all servers' replicas of the account's streams in one list.
func requestIdentities(ctx context.Context, servers sys.AppSurvey, account bus.AppAccount, request sys.JszRequest) ([]sys.JszStream, error) {
	byNode, err := requestStreams(ctx, servers, account, request)
	return slices.Concat(slices.Collect(maps.Values(byNode))...), err
}

// findSplitIdentities returns the streams whose replicas have different creation times, sorted by name. Each result
// lists the streams that source it, and so could receive its messages twice.
func findSplitIdentities(account bus.AppAccount, replicas []sys.JszStream) (splits []SplitIdentity) {
	byName := map[string][]sys.JszStream{}
	for _, r := range replicas {
		byName[r.Name] = append(byName[r.Name], r)
	}

	names := slices.Sorted(maps.Keys(byName))
	for _, name := range names {
		// Compare with the replica that has the highest sequence. Replicas in another Raft group are ignored, because
		// the group changes when a stream is recreated.
		furthest := slices.MaxFunc(byName[name], func(a, b sys.JszStream) int { return cmp.Compare(a.State.LastSeq, b.State.LastSeq) })
		if !slices.ContainsFunc(byName[name],
			func(r sys.JszStream) bool {
				return r.RaftGroup == furthest.RaftGroup && !r.Created.Equal(furthest.Created)
			}) {
			continue
		}

		split := SplitIdentity{Stream: bus.AppStream{Account: account, Name: name}.FullName(), Endangered: []EndangeredSource{}}
		for _, sourcingStream := range names {
			split.Endangered = append(split.Endangered, findEndangered(byName[sourcingStream], name)...)
		}
		splits = append(splits, split)
	}
	return splits
}

// findEndangered reports where one stream would copy messages twice if the creation time of origin, another stream in
// the same account, changed. replicas are all replicas of the first stream. The result has each of its sources that has
// already read from origin.
func findEndangered(replicas []sys.JszStream, origin string) (endangered []EndangeredSource) {
	for _, source := range replicas[0].Config.Sources {
		// Only the leader is certain to report its position in the source, so take the highest of all replicas.
		var nextSeq uint64
		for _, r := range replicas {
			nextSeq = max(nextSeq, r.NextOf(source))
		}

		// Skip sources in other accounts or domains, and those whose position is kept by a durable consumer.
		if source.Name == origin && source.External == nil && source.Consumer == nil && nextSeq > 0 {
			endangered = append(endangered, EndangeredSource{Stream: replicas[0].Name, Source: source.Describe(), StartSeq: nextSeq})
		}
	}
	return endangered
}
