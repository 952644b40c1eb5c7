package catchup

import (
	"context"
	"encoding/json"
	"net/http"
	"os"
	"path/filepath"

	"unibus.internal/internal/monitoring"
)

// monitor follows the progress of a run's server through its monitoring port.
type monitor struct {
	portsDir string // where the server writes its ports file
	url      string // set by isListening

	hasReplayed    bool // the server has finished replaying the metadata on its own disk
	hasFoundLeader bool // the server has heard from the metadata leader
}

// isListening reports whether the server has written its ports file. It does so as soon as all its listeners are open,
// including the one for routes.
func (m *monitor) isListening() bool {
	files, _ := os.ReadDir(m.portsDir)
	if len(files) == 0 {
		return false
	}

	var ports struct {
		Monitoring []string `json:"monitoring"`
	}
	data, _ := os.ReadFile(filepath.Join(m.portsDir, files[0].Name()))
	if json.Unmarshal(data, &ports) != nil || len(ports.Monitoring) == 0 {
		return false // the file may be partly written
	}
	m.url = ports.Monitoring[0]
	return true
}

// isMetadataCurrent reports whether the server has applied the leader's metadata. It also updates hasReplayed and
// hasFoundLeader.
func (m *monitor) isMetadataCurrent(ctx context.Context) bool {
	health, err := monitoring.ReadMetaHealth(ctx, m.url)
	if err != nil {
		return false
	}
	m.hasReplayed = m.hasReplayed || health.HasReplayed()
	if health.IsCurrent() {
		return true
	}

	var jetStream struct {
		Meta struct{ Leader string } `json:"meta_cluster"`
	}
	m.hasFoundLeader = m.hasFoundLeader || (m.get(ctx, "/jsz", &jetStream) && jetStream.Meta.Leader != "")
	return false
}

// canStopCleanly reports whether the server's replay of its metadata has ended, or hasn't begun. The replay begins with
// the first route. Stopping is safe after the replay only without meta_compact_sync. unibusctl rejects that
// setting, or warns about it if the server already has it.
func (m *monitor) canStopCleanly(ctx context.Context) bool {
	if m.hasReplayed || !m.isListening() {
		return true
	}

	var routes struct {
		Count int `json:"num_routes"`
	}
	if m.get(ctx, "/routez", &routes) && routes.Count == 0 {
		return true
	}
	return m.isMetadataCurrent(ctx) || m.hasReplayed
}

// get decodes the JSON response of a monitoring endpoint into result, whatever its status. It reports whether it could.
func (m *monitor) get(ctx context.Context, path string, result any) bool {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, m.url+path, nil)
	if err != nil {
		return false
	}

	// Use no proxy, and leave no connection open that could delay the server's shutdown.
	response, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(request)
	if err != nil {
		return false
	}
	defer response.Body.Close() //nolint:errcheck // it is only read
	return json.NewDecoder(response.Body).Decode(result) == nil
}
