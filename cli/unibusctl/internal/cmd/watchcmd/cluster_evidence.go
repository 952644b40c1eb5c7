package watchcmd

import (
	"cmp"
	"context"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
)

// fetchHealth asks each address for its health.
func fetchHealth(ctx context.Context, a *cmdutil.App) ([]nodes.Health, error) {
	health, err := a.Endpoints().Health(ctx)
	cmdutil.NewHintRewriter(a).ApplyToHealth(health)
	return health, err
}

// fetchStatus makes all requests of `cluster status` at once, and warns of those that have failed. The attention may be nil.
func fetchStatus(ctx context.Context, a *cmdutil.App) (nodes.Evidence, *bus.Attention, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	e := nodes.Evidence{Streams: []nodes.StreamHealth{}}
	var signed cmdutil.SignedReports
	var err, streamsErr error
	var requests sync.WaitGroup
	requests.Go(func() { signed = cmdutil.FetchReports(ctx, a, true) })
	if a.Settings.Direct {
		requests.Go(func() { e.Streams, streamsErr = fetchStreamHealth(ctx, a.Endpoints()) })
	}
	if a.SettingSource("nats-url") != "default" { // the default need not be an address of this cluster
		requests.Go(func() { e.ClosedPorts = a.Endpoints().TryClientPorts(ctx) })
	}
	e.Health, err = fetchHealth(ctx, a)
	isAnyReady := nodes.CountReady(e.Health) > 0
	if !isAnyReady { // then a long --timeout would only delay the verdict
		defer time.AfterFunc(cmdutil.ReportTimeout, cancel).Stop()
	}
	requests.Wait()
	if err != nil {
		return e, nil, err
	}
	asked := a.Settings.APIURL
	e.Health = followMovedNodes(ctx, a, e.Health)
	if a.Settings.APIURL != asked { // the client port of a replaced node is rightly closed
		e.ClosedPorts = nil
	}
	if streamsErr != nil {
		a.Infof("WARNING: cannot check the streams: %v", streamsErr)
	}
	signed.WarnOfFailure(a, isAnyReady)
	if e.Report = signed.Cluster; e.Report != nil {
		nodes.NameSilent(e.Health, e.Report.Nodes)
		e.Report = awaitCurrentReport(ctx, a, e)
	}
	return e, signed.Attention, nil
}

const (
	// lateReportTimeout allows for two reports of a node to the others.
	lateReportTimeout  = 5 * time.Second
	lateReportInterval = 500 * time.Millisecond
)

// awaitCurrentReport returns e.Report, or a later one if that has not heard of a node's return yet. It never delays the verdict on
// an outage.
func awaitCurrentReport(ctx context.Context, a *cmdutil.App, e nodes.Evidence) *bus.Cluster {
	ctx, cancel := context.WithTimeout(ctx, a.Endpoints().StepTimeout(lateReportTimeout))
	defer cancel()
	for {
		v := nodes.Assess(e, a.Now())
		hasOutage := len(v.Missing())+len(v.LinkProblems()) > 0
		if hasOutage || !slices.ContainsFunc(v.Nodes, isReportedOtherwise) || stream.Pause(ctx, lateReportInterval) != nil {
			return e.Report
		}
		e.Report = cmp.Or(cmdutil.FetchReports(ctx, a, false).Cluster, e.Report)
	}
}

// isReportedOtherwise reports whether a node's own response and the report on it disagree about whether it serves.
func isReportedOtherwise(n nodes.NodeVerdict) bool {
	return n.Health != nil && n.Report != nil && n.Health.Ready != (n.Report.Status == bus.NodeServing)
}

// followMovedNodes asks for the health again if a signed request has just given the profile other addresses. The old address of a
// replaced node would otherwise count as a node that is down.
func followMovedNodes(ctx context.Context, a *cmdutil.App, health []nodes.Health) []nodes.Health {
	before := a.Settings.Profile
	if before.Dir == "" || !strings.HasPrefix(a.SettingSource("api-url"), "profile ") {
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
	a.Settings.Profile.APIURLs = after.APIURLs
	a.Settings.APIURL = strings.Join(after.APIURLs, ",")
	if fresh, err := fetchHealth(ctx, a); err == nil {
		return fresh
	}
	return health
}
