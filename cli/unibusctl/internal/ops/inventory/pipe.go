package inventory

import (
	"io/fs"
	"os"
	"sync"

	"unibus.internal/bus/wire/userfile"
)

// lastPipe caches an inventory that was read from a pipe, such as <(sops -d nodes.env). A command reads its inventory
// to choose the cluster, and again for each plan, but a pipe can be read only once.
var lastPipe struct {
	sync.Mutex
	info fs.FileInfo
	data []byte
}

// maxFileSize is far above the size of an inventory with the most accounts and shares.
const maxFileSize = 4 << 20

// ReadBytes returns the contents of an inventory file. If path is a pipe, which can be read only once, it caches the
// contents and returns them again on later calls.
func ReadBytes(path string) ([]byte, error) {
	info, err := os.Stat(path)
	if err != nil || info.Mode().IsRegular() {
		return userfile.ReadFile(path, maxFileSize)
	}

	lastPipe.Lock()
	defer lastPipe.Unlock()
	if !os.SameFile(info, lastPipe.info) {
		data, err := userfile.ReadFile(path, maxFileSize)
		if err != nil {
			return nil, err
		}
		lastPipe.info = info
		lastPipe.data = data
	}
	return lastPipe.data, nil
}
