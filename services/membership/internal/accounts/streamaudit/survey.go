package streamaudit

import (
	"context"
	"errors"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/tick"
)

// This file reads the streams' settings from the servers. That corrects what a node has missed, and what it has assumed
// about a request that failed.

const (
	surveyTick = 250 * time.Millisecond
	// surveyPause follows each survey, so that a stream of edits doesn't keep the servers busy.
	surveyPause = 3 * time.Second
	// fullSurveyInterval is the time between two surveys of all accounts.
	fullSurveyInterval = 5 * time.Minute
)

// keepSettingsCurrent surveys the servers until ctx is canceled.
func (r *Recorder) keepSettingsCurrent(ctx context.Context) {
	var nextFullSurvey time.Time
	for pause := time.Duration(0); tick.Pause(ctx, pause) == nil; {
		pause = surveyTick
		if r.hasMissedRequests.Swap(false) {
			nextFullSurvey = time.Time{}
		}

		if now := r.cfg.Now(); now.After(nextFullSurvey) {
			if r.survey(ctx, sys.JszRequest{AllAccounts: true, Streams: true, Configs: true}) == nil {
				r.known.forgetMissing(now)
				pause = surveyPause
				nextFullSurvey = now.Add(fullSurveyInterval)
			}
			continue
		}

		for account := range r.known.takeDoubtful() {
			pause = surveyPause
			if r.survey(ctx, sys.JszRequest{Account: account.NATSAccount(), Streams: true, Configs: true}) != nil {
				r.known.doubt(account)
			}
		}
	}
}

// survey sends a JSZ request to all servers, and stores the settings of the application streams in their responses.
func (r *Recorder) survey(ctx context.Context, request sys.JszRequest) error {
	askedAt := r.cfg.Now()
	responses, err := sys.AppSurvey{Conn: r.cfg.Conn, Nodes: r.cfg.Nodes()}.Jsz(ctx, request)
	if err != nil {
		return err
	}
	if len(responses) <= stream.Replicas/2 {
		return errors.New("too few servers have responded")
	}

	reported := map[streamKey]settings{}
	for node, response := range responses {
		addSettings(reported, response, node)
	}
	r.known.load(reported, askedAt)
	return nil
}

// addSettings adds the application streams of the given node's server to reported. A stream's leader outranks its followers.
func addSettings(reported map[streamKey]settings, response *sys.Jsz, node string) {
	for _, a := range response.Accounts {
		account, isApp := bus.AppAccountOf(a.Name)
		if !isApp {
			continue
		}
		for _, detail := range a.Streams {
			key := streamKey{account, detail.Name}
			if reported[key] != nil && detail.Cluster.Leader != node {
				continue
			}
			if current, err := parseSettings(detail.Config.Raw); err == nil {
				reported[key] = current
			}
		}
	}
}
