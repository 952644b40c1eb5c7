package cmdutil

import (
	"context"
	"sync"
	"time"

	"unibus.internal/bus"
)

// ReportTimeout is the default limit of FetchReports.
const ReportTimeout = 3 * time.Second

// SignedReports are what a node tells only a user, and only while it has a quorum. Either may be nil.
type SignedReports struct {
	Cluster   *bus.Cluster // only for admins and auditors
	Attention *bus.Attention

	clusterErr, attentionErr error
}

// FetchReports fetches one node's report on all nodes, and optionally what needs attention.
func FetchReports(ctx context.Context, a *App, withAttention bool) (r SignedReports) {
	if !a.HasIdentity() {
		return r
	}
	api, err := a.OpenAPI()
	if err != nil {
		return SignedReports{clusterErr: err}
	}
	defer api.Close()
	ctx, cancel := a.WithTimeout(ctx, ReportTimeout)
	defer cancel()
	var requests sync.WaitGroup
	if withAttention {
		requests.Go(func() {
			attention, err := api.Attention(ctx)
			if r.attentionErr = err; err == nil {
				r.Attention = &attention
			}
		})
	}
	cluster, err := api.Cluster(ctx)
	if r.clusterErr = err; err == nil {
		NewHintRewriter(a).ApplyToReport(&cluster)
		r.Cluster = &cluster
	}
	requests.Wait()
	return r
}

// BackupStatus returns nil unless the caller is an admin or auditor, and a node has answered.
func (r SignedReports) BackupStatus() *bus.BackupStatus {
	if r.Cluster == nil {
		return nil
	}
	return r.Cluster.Backups
}

func (r SignedReports) WarnOfFailure(a *App, isAnyReady bool) {
	code := bus.CodeOf(r.clusterErr)
	isInSummary := code == bus.Unavailable && a.IsBrief() && !isAnyReady
	isOlderNode := bus.CodeOf(r.attentionErr) == bus.NotFound
	switch {
	case isInSummary:
	case r.clusterErr != nil && code != bus.Forbidden:
		a.Infof("WARNING: could not get the cluster's status from any node: %v", r.clusterErr)
	case r.attentionErr != nil && isAnyReady && !isOlderNode:
		a.Infof("WARNING: could not get the status of the application accounts from any node: %v", r.attentionErr)
	}
}
