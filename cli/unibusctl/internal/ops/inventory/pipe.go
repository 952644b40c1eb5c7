package inventory

import (
	"io/fs"
	"os"
	"sync"

	"unibus.internal/bus"
)

// lastPipe has what an inventory such as <(sops -d nodes.env) has delivered. A command reads its inventory to choose the cluster,
// and again for each plan, but a pipe can be read only once.
var lastPipe struct {
	sync.Mutex
	info fs.FileInfo
	data []byte
}

// ReadBytes returns the content of an inventory. For a pipe, each call returns the same.
func ReadBytes(path string) ([]byte, error) {
	info, err := os.Stat(path)
	if err != nil || info.Mode().IsRegular() {
		return bus.ReadFile(path, bus.MaxFileSize)
	}
	lastPipe.Lock()
	defer lastPipe.Unlock()
	if !os.SameFile(info, lastPipe.info) {
		data, err := bus.ReadFile(path, bus.MaxFileSize)
		if err != nil {
			return nil, err
		}
		lastPipe.info = info
		lastPipe.data = data
	}
	return lastPipe.data, nil
}
