package catchup

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"

	"unibus.internal/internal/natsd/sys"
)

// monitor follows the progress of a run's server through its monitoring port.
type monitor struct {
	portsDir string // where the server writes its ports file
	url      string // set by isListening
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

// isMetadataCurrent reports whether the server has applied the leader's metadata.
func (m *monitor) isMetadataCurrent(ctx context.Context) bool {
	// The health check waits for the server's locks, which a busy server holds for long. The caller asks again.
	ctx, cancel := context.WithTimeout(ctx, leaderTimeout)
	defer cancel()

	health, err := sys.ReadMetaHealth(ctx, m.url)
	return err == nil && health.IsCurrent()
}

// hasLeader reports whether the server knows a metadata leader. The server can tell that even during its replay.
func (m *monitor) hasLeader(ctx context.Context) bool {
	server, err := sys.NewTransientMonitor(m.url)
	if err != nil {
		return false
	}

	meta, err := server.MetaGroup(ctx)
	return err == nil && meta.Leader != ""
}
