package backup

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"os"

	"unibus.internal/bus"
)

// ReadHead returns what a backup claims in its header. Only [Open] verifies it.
func ReadHead(path string) (Head, error) {
	f, err := os.Open(path)
	if err != nil {
		return Head{}, fmt.Errorf("cannot open the backup: %w", err)
	}
	defer f.Close() //nolint:errcheck // nothing was written
	r := bufio.NewReader(io.LimitReader(f, maxHeadBytes))
	var head Head
	if first, _ := r.ReadString('\n'); first != magic || json.NewDecoder(r).Decode(&head) != nil {
		return Head{}, bus.E(bus.Invalid, "file %s is incomplete, or not a backup", path)
	}
	return head, nil
}
