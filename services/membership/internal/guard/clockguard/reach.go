package clockguard

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"unibus.internal/internal/tick"
)

// This file periodically tests that the guard can ask the other nodes for the time. The guard otherwise asks only when it
// suspects the local clock, so a blocked port or an untrusted certificate would go unnoticed until then.

const (
	// reachInterval is how often the guard tests its connections to the other nodes.
	reachInterval = 30 * time.Second
	// reachFile holds the last Reach, and exists only while a peer doesn't answer.
	reachFile = "clock-reach.json"
)

// Reach is the result of a test in which some of the other nodes didn't answer the guard.
type Reach struct {
	At       time.Time `json:"at"`
	Answered int       `json:"answered"` // the number of nodes that did answer
	Errors   []string  `json:"errors"`
}

// FailedReach returns the result of the guard's last test, or nil if all peers answered or there is no recent result.
func (g Guard) FailedReach() *Reach {
	var r Reach
	data, err := os.ReadFile(filepath.Join(g.Dir, reachFile))
	if g.Dir == "" || err != nil || json.Unmarshal(data, &r) != nil || g.Now().Sub(r.At).Abs() > 3*reachInterval {
		return nil
	}
	return &r
}

// monitorReach calls recordReach periodically, until ctx is canceled.
func (g Guard) monitorReach(ctx context.Context, log *slog.Logger) {
	for tick.Pause(ctx, reachInterval) == nil {
		if err := g.recordReach(ctx); err != nil {
			log.Warn("cannot record whether the other nodes answer the clock guard", "err", err)
		}
	}
}

// recordReach asks every peer for the time, and saves the result for FailedReach.
func (g Guard) recordReach(ctx context.Context) error {
	result := Reach{At: g.Now()}
	urls, roots, err := g.readPeers()
	if err != nil {
		result.Errors = []string{err.Error()}
		return g.write(reachFile, result)
	}

	for _, url := range urls {
		queryCtx, cancel := context.WithTimeout(ctx, queryTimeout)
		_, err := g.queryPeer(queryCtx, url, roots)
		cancel()
		if err != nil {
			result.Errors = append(result.Errors, fmt.Sprintf("%s: %v", url, err))
			continue
		}
		result.Answered++
	}

	if len(result.Errors) == 0 {
		return g.remove(reachFile)
	}
	return g.write(reachFile, result)
}
