package main

import (
	"context"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
)

// reportTimeout is the default limit of fetchReports.
const reportTimeout = 3 * time.Second

// fetchHealth asks each address for its health.
func fetchHealth(ctx context.Context, a *app) ([]nodes.Health, error) {
	health, err := a.endpoints().Health(ctx)
	newHintRewriter(a).applyToHealth(health)
	return health, err
}

// fetchStatus makes all requests of `cluster status` at once, and warns of those that have failed. The attention may be nil.
func fetchStatus(ctx context.Context, a *app) (nodes.Evidence, *bus.Attention, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	e := nodes.Evidence{Streams: []nodes.StreamHealth{}}
	var signed signedReports
	var err, streamsErr error
	var requests sync.WaitGroup
	requests.Go(func() { signed = fetchReports(ctx, a, true) })
	if a.settings.direct {
		requests.Go(func() { e.Streams, streamsErr = fetchStreamHealth(ctx, a.endpoints()) })
	}
	e.Health, err = fetchHealth(ctx, a)
	isAnyReady := nodes.CountReady(e.Health) > 0
	if !isAnyReady { // then a long --timeout would only delay the verdict
		defer time.AfterFunc(reportTimeout, cancel).Stop()
	}
	requests.Wait()
	if err != nil {
		return e, nil, err
	}
	e.Health = followMovedNodes(ctx, a, e.Health)
	if streamsErr != nil {
		a.Infof("WARNING: streams: %v", streamsErr)
	}
	signed.warnOfFailure(a, isAnyReady)
	if e.Report = signed.cluster; e.Report != nil {
		nodes.NameSilent(e.Health, e.Report.Nodes)
	}
	return e, signed.attention, nil
}

// followMovedNodes asks for the health again if a signed request has just given the profile other addresses. The old address of a
// replaced node would otherwise count as a node that is down.
func followMovedNodes(ctx context.Context, a *app, health []nodes.Health) []nodes.Health {
	before := a.settings.profile
	if before.Dir == "" || !strings.HasPrefix(a.settingSource("api-url"), "profile ") {
		return health
	}
	dir, err := filepath.Abs(before.Dir) // not to be taken for a name
	if err != nil {
		return health
	}
	after, err := client.OpenProfile(a.Getenv, dir)
	isGone := func(url string) bool { return !slices.Contains(after.APIURLs, url) }
	if err != nil || !slices.ContainsFunc(before.APIURLs, isGone) {
		return health
	}
	a.settings.profile.APIURLs = after.APIURLs
	a.settings.apiURL = strings.Join(after.APIURLs, ",")
	if fresh, err := fetchHealth(ctx, a); err == nil {
		return fresh
	}
	return health
}

// signedReports are what a node tells only a user, and only while it has a quorum. Either may be nil.
type signedReports struct {
	cluster   *bus.Cluster // only for admins and auditors
	attention *bus.Attention

	clusterErr, attentionErr error
}

// fetchReports fetches one node's report on all nodes, and optionally what needs attention.
func fetchReports(ctx context.Context, a *app, withAttention bool) (r signedReports) {
	if !a.hasIdentity() {
		return r
	}
	api, err := a.openAPI()
	if err != nil {
		return signedReports{clusterErr: err}
	}
	defer api.Close()
	ctx, cancel := a.WithTimeout(ctx, reportTimeout)
	defer cancel()
	var requests sync.WaitGroup
	if withAttention {
		requests.Go(func() {
			attention, err := api.Attention(ctx)
			if r.attentionErr = err; err == nil {
				r.attention = &attention
			}
		})
	}
	cluster, err := api.Cluster(ctx)
	if r.clusterErr = err; err == nil {
		newHintRewriter(a).applyToReport(&cluster)
		r.cluster = &cluster
	}
	requests.Wait()
	return r
}

func (r signedReports) warnOfFailure(a *app, isAnyReady bool) {
	code := bus.CodeOf(r.clusterErr)
	isInSummary := code == bus.Unavailable && a.IsBrief() && !isAnyReady
	isOlderNode := bus.CodeOf(r.attentionErr) == bus.NotFound
	switch {
	case code == bus.Forbidden, isInSummary:
	case r.clusterErr != nil:
		a.Infof("WARNING: no node reports the state of the others: %v", r.clusterErr)
	case r.attentionErr != nil && isAnyReady && !isOlderNode:
		a.Infof("WARNING: no node reports the state of the application accounts: %v", r.attentionErr)
	}
}
