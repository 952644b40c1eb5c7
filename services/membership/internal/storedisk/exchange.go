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

// Exchange records that the path of the store led to other files while the server ran. It is the zero value if the details
// could not be saved.
type Exchange struct {
	At             time.Time `json:"at,omitzero"`
	FormerLocation string    `json:"former,omitempty"`  // where the files are on which the server ran
	Present        string    `json:"present,omitempty"` // where the path led afterwards

	// The server ran these streams, so it may have written to them in either place.
	SingleReplica []string `json:"only_copies,omitempty"` // they have one replica
	Replicated    []string `json:"replicated,omitempty"`
}

// readExchange returns nil if there was none.
func (r Records) readExchange() *Exchange {
	if !exists(r.exchangeFile()) {
		return nil
	}
	var e Exchange
	_ = readJSON(r.exchangeFile(), &e) // the file counts, even if it is empty
	return &e
}

// markExchange refuses further starts by an empty file, for which even a full disk has room.
func (r Records) markExchange() error {
	f, err := r.create(r.exchangeFile())
	if err != nil {
		return err
	}
	return f.Close()
}

// addStreams names the streams in the directory that a server has made in its store_dir.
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
		data, _ := root.ReadFile(path.Join(dir, "meta.inf")) // without it, no other replica is known
		if json.Unmarshal(data, &config) == nil && config.Replicas > 1 {
			e.Replicated = append(e.Replicated, name)
		} else {
			e.SingleReplica = append(e.SingleReplica, name)
		}
	}
}
