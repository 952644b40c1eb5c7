package remote

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
)

// StoredAppStreams returns the application streams that have files in storeDir, the store_dir of a nats-server on this
// host. It works whether or not the server is running, but can't see memory streams.
func StoredAppStreams(storeDir string) (streams []bus.AppStream, err error) {
	listDir := func(dir ...string) ([]os.DirEntry, error) {
		entries, err := os.ReadDir(filepath.Join(append([]string{storeDir, "jetstream"}, dir...)...))
		if os.IsNotExist(err) {
			return nil, nil
		}
		return entries, err
	}

	accounts, err := listDir()
	if err != nil {
		return nil, err
	}
	for _, dir := range accounts {
		account, isApp := bus.AppAccountOf(dir.Name())
		if !isApp {
			continue
		}

		entries, err := listDir(dir.Name(), "streams")
		if err != nil {
			return nil, err
		}
		for _, e := range entries {
			if !strings.HasPrefix(e.Name(), ".") { // the server hides a deleted stream behind a dot before it removes the files
				streams = append(streams, bus.AppStream{Account: account, Name: e.Name()})
			}
		}
	}
	return streams, nil
}

// StoredAppStreams returns the application streams that have files in the node's store.
func (h *Host) StoredAppStreams(ctx context.Context) ([]bus.AppStream, error) {
	if h.IsLocal() {
		return StoredAppStreams(filepath.Join(h.State, "jetstream"))
	}
	output, err := h.Run(ctx, "streams")
	return output.AppStreams(), err
}

// AppStreams parses the application streams in the output of the shell script that runs on a node. The script's
// streams, probe and entries commands all list them.
func (o ScriptOutput) AppStreams() (streams []bus.AppStream) {
	for _, line := range o {
		fields := strings.SplitN(line, " ", 3) // stream ACCOUNT NAME
		if len(fields) != 3 || fields[0] != "stream" {
			continue
		}
		if account, isApp := bus.AppAccountOf(fields[1]); isApp {
			streams = append(streams, bus.AppStream{Account: account, Name: fields[2]})
		}
	}
	return streams
}

// CheckAccountsKept returns a bus.Conflict error if any of the streams is in an account that isn't in kept, the
// accounts of a new configuration. A server would accept such a configuration, and then keep the streams where nobody
// can read or delete them.
func CheckAccountsKept(kept []bus.AppAccount, streams []bus.AppStream) error {
	orphaned := slices.DeleteFunc(slices.Clone(streams), func(s bus.AppStream) bool { return slices.Contains(kept, s.Account) })
	if len(orphaned) == 0 {
		return nil
	}

	// Report only the first affected account.
	account := orphaned[0].Account
	orphaned = slices.DeleteFunc(orphaned, func(s bus.AppStream) bool { return s.Account != account })
	return bus.E(bus.Conflict, "account %s cannot be removed while it has streams: %s", account, nodes.NameStreams(orphaned)).
		WithHint("delete the streams with nats stream rm before you remove the account. To list them: unibusctl account show %s", account)
}
