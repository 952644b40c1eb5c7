package sys

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
)

// AppAccountsKey is the key of a server's metadata that lists its application accounts. A server tells an account's limits only
// to the clients of that account, so its configuration repeats them here. A configuration from before level 9 lacks the key.
const AppAccountsKey = "unibus_accounts"

// AppAccounts are the application accounts of one server's configuration.
type AppAccounts map[bus.AppAccount]bus.AppAccountLimits

// String returns the value of [AppAccountsKey]: NAME:DISK:MEMORY:STREAMS:CONSUMERS:CONNECTIONS for each account, with sizes in
// MiB. It is short because the server repeats its metadata in every event.
func (all AppAccounts) String() string {
	var words []string
	for _, name := range slices.Sorted(maps.Keys(all)) {
		l := all[name]
		words = append(words, fmt.Sprintf("%s:%d:%d:%d:%d:%d", name, l.Disk>>20, l.Memory>>20, l.Streams, l.Consumers, l.Connections))
	}
	return strings.Join(words, " ")
}

// AppAccountsIn returns the accounts that a server's metadata lists, and skips unreadable entries. It returns nil only if the
// configuration is from before level 9.
func AppAccountsIn(metadata map[string]string) AppAccounts {
	list, ok := metadata[AppAccountsKey]
	if !ok {
		return nil
	}
	all := AppAccounts{}
	for word := range strings.FieldsSeq(list) {
		text, numbers, _ := strings.Cut(word, ":")
		name, err := bus.ParseAppAccount(text)
		if err != nil {
			continue
		}
		var l bus.AppAccountLimits
		if _, err := fmt.Sscanf(numbers, "%d:%d:%d:%d:%d", &l.Disk, &l.Memory, &l.Streams, &l.Consumers, &l.Connections); err != nil {
			continue
		}
		l.Disk <<= 20
		l.Memory <<= 20
		all[name] = l
	}
	return all
}

// RequestAppAccounts asks the servers of the named nodes for their application accounts. nc must be in account CTRL. The result
// lacks a node that has not answered within 2 s, and has nil for a node whose configuration is from before level 9.
func RequestAppAccounts(ctx context.Context, nc *nats.Conn, nodes []string) (map[string]AppAccounts, error) {
	servers, err := requestMetadata(ctx, nc, membersSubject, nodes)
	return accountsOf(servers), err
}

func accountsOf(servers map[string]map[string]string) map[string]AppAccounts {
	out := map[string]AppAccounts{}
	for node, metadata := range servers {
		out[node] = AppAccountsIn(metadata)
	}
	return out
}

// requestMetadata returns the metadata of the server of each named node that responds.
func requestMetadata(ctx context.Context, nc *nats.Conn, subject string, nodes []string) (map[string]map[string]string, error) {
	out := map[string]map[string]string{}
	err := requestAll(ctx, nc, map[string]string{subject: ""}, func(resp serverResponse[struct{}]) (enough bool) {
		if slices.Contains(nodes, resp.Server.Name) {
			out[resp.Server.Name] = resp.Server.Metadata
		}
		return len(out) == len(nodes)
	})
	return out, err
}
