package streamaudit

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/appstream"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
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

// serverStreams is the relevant part of a server's JSZ response.
type serverStreams struct {
	Accounts []struct {
		Name    string `json:"name"`
		Streams []struct {
			Name    string          `json:"name"`
			Config  json.RawMessage `json:"config"`
			Cluster struct {
				Leader string `json:"leader"`
			} `json:"cluster"`
		} `json:"stream_detail"`
	} `json:"account_details"`
}

// keepSettingsCurrent surveys the servers until ctx is canceled.
func (r *Recorder) keepSettingsCurrent(ctx context.Context) {
	var nextFullSurvey time.Time
	for pause := time.Duration(0); stream.Pause(ctx, pause) == nil; {
		pause = surveyTick
		if r.hasMissedRequests.Swap(false) {
			nextFullSurvey = time.Time{}
		}

		if now := r.cfg.Now(); now.After(nextFullSurvey) {
			if r.survey(ctx, `{"accounts":true,"streams":true,"config":true}`) == nil {
				r.known.forgetMissing(now)
				pause = surveyPause
				nextFullSurvey = now.Add(fullSurveyInterval)
			}
			continue
		}

		for account := range r.known.takeDoubtful() {
			pause = surveyPause
			if r.survey(ctx, fmt.Sprintf(`{"account":%q,"streams":true,"config":true}`, account.NATSAccount())) != nil {
				r.known.doubt(account)
			}
		}
	}
}

// survey sends a JSZ request to all servers, and stores the settings of the application streams in their responses.
func (r *Recorder) survey(ctx context.Context, request string) error {
	askedAt := r.cfg.Now()
	responses, err := appstream.AskServers[serverStreams](ctx, sys.AppSurvey{Conn: r.cfg.Conn, Nodes: r.cfg.Nodes()}, request)
	if err != nil {
		return err
	}
	if len(responses) <= stream.Replicas/2 {
		return errors.New("too few servers have responded")
	}

	reported := map[streamKey]settings{}
	for node, response := range responses {
		response.addTo(reported, node)
	}
	r.known.load(reported, askedAt)
	return nil
}

// addTo adds the application streams of the given node's server to reported. A stream's leader outranks its followers.
func (s *serverStreams) addTo(reported map[streamKey]settings, node string) {
	for _, a := range s.Accounts {
		account, isApp := bus.AppAccountOf(a.Name)
		if !isApp {
			continue
		}
		for _, detail := range a.Streams {
			key := streamKey{account, detail.Name}
			if reported[key] != nil && detail.Cluster.Leader != node {
				continue
			}
			if current, err := parseSettings(detail.Config); err == nil {
				reported[key] = current
			}
		}
	}
}
