package storedisk

import (
	"encoding/json"
	"io/fs"
	"os"
	"path"
	"strings"
	"time"

	"unibus.internal/bus"
)

// Exchange records that the store's disk was swapped: its path began to lead to other files while the server was
// running. It is the zero value if the details couldn't be saved.
type Exchange struct {
	At             time.Time `json:"at,omitzero"`
	FormerLocation string    `json:"former,omitempty"`  // where the files are that the server was running on
	Present        string    `json:"present,omitempty"` // where the path led afterwards

	// The server was running these streams, so it may have written to them in either location.
	SingleReplica []string `json:"only_copies,omitempty"`
	Replicated    []string `json:"replicated,omitempty"`
}

// readExchange returns the recorded disk swap, or nil if there was none.
func (r Records) readExchange() *Exchange {
	if !exists(r.exchangeFile()) {
		return nil
	}
	var e Exchange
	_ = readJSON(r.exchangeFile(), &e) // the file counts, even if it is empty
	return &e
}

// markExchange blocks further starts by creating an empty record file, which fits even on a full disk.
func (r Records) markExchange() error {
	f, err := r.create(r.exchangeFile())
	if err != nil {
		return err
	}
	return f.Close()
}

// addStreams lists the streams in a server's JetStream directory, and adds each to e.Replicated or e.SingleReplica.
func (e *Exchange) addStreams(root *os.Root) {
	dirs, _ := fs.Glob(root.FS(), "*/streams/*") // the pattern is valid
	for _, dir := range dirs {
		natsAccount, name, _ := strings.Cut(dir, "/streams/")
		if account, isApp := bus.AppAccountOf(natsAccount); isApp {
			name = bus.AppStream{Account: account, Name: name}.FullName()
		}

		var config struct {
			Replicas int `json:"num_replicas"`
		}
		data, _ := root.ReadFile(path.Join(dir, "meta.inf")) // if it can't be read, assume that there is no other replica
		if json.Unmarshal(data, &config) == nil && config.Replicas > 1 {
			e.Replicated = append(e.Replicated, name)
		} else {
			e.SingleReplica = append(e.SingleReplica, name)
		}
	}
}
