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

// StoredAppStreams returns the streams of application accounts that have files in a store of this machine, which is the
// store_dir of a nats-server. It works whether the server runs or not, and cannot see memory streams.
func StoredAppStreams(storeDir string) (streams []bus.AppStream, err error) {
	list := func(dir ...string) ([]os.DirEntry, error) {
		entries, err := os.ReadDir(filepath.Join(append([]string{storeDir, "jetstream"}, dir...)...))
		if os.IsNotExist(err) {
			return nil, nil
		}
		return entries, err
	}
	accounts, err := list()
	if err != nil {
		return nil, err
	}
	for _, dir := range accounts {
		account, isApp := bus.AppAccountOf(dir.Name())
		if !isApp {
			continue
		}
		entries, err := list(dir.Name(), "streams")
		if err != nil {
			return nil, err
		}
		for _, e := range entries {
			if !strings.HasPrefix(e.Name(), ".") { // the server renames a deleted stream before it removes the files
				streams = append(streams, bus.AppStream{Account: account, Name: e.Name()})
			}
		}
	}
	return streams, nil
}

// StoredAppStreams is like the function of that name, for the store of the node.
func (h *Host) StoredAppStreams(ctx context.Context) ([]bus.AppStream, error) {
	if h.IsLocal() {
		return StoredAppStreams(filepath.Join(h.State, "jetstream"))
	}
	output, err := h.Run(ctx, "streams")
	return output.AppStreams(), err
}

// AppStreams returns the streams in the output of the script's functions streams, probe and entries.
func (o ScriptOutput) AppStreams() (streams []bus.AppStream) {
	for _, l := range o {
		f := strings.SplitN(l, " ", 3)
		if len(f) != 3 || f[0] != "stream" {
			continue
		}
		if account, isApp := bus.AppAccountOf(f[1]); isApp {
			streams = append(streams, bus.AppStream{Account: account, Name: f[2]})
		}
	}
	return streams
}

// CheckAccountsKept returns a bus.Conflict error if one of the streams is in an account that a new configuration lacks. A server
// accepts such a configuration, and then keeps the streams where nobody can read or delete them.
func CheckAccountsKept(kept []bus.AppAccount, streams []bus.AppStream) error {
	lost := slices.DeleteFunc(slices.Clone(streams), func(s bus.AppStream) bool { return slices.Contains(kept, s.Account) })
	if len(lost) == 0 {
		return nil
	}
	account := lost[0].Account
	lost = slices.DeleteFunc(lost, func(s bus.AppStream) bool { return s.Account != account })
	return bus.E(bus.Conflict, "account %s cannot be removed while it has streams: %s", account, nodes.NameStreams(lost)).
		WithHint("delete the streams with nats stream rm before you remove the account. To list them: unibusctl account show %s", account)
}
