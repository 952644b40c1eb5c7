package sys

import (
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
)

// AppSharesKey is the key of a server's metadata that lists its shares between application accounts. A configuration without
// shares lacks it.
const AppSharesKey = "unibus_shares"

const shareSeparator = "; "

// FormatAppShares returns the value of [AppSharesKey]: the rows of the shares.
func FormatAppShares(shares []bus.AppShare) string {
	var rows []string
	for _, s := range shares {
		rows = append(rows, s.String())
	}
	return strings.Join(rows, shareSeparator)
}

// AppSharesIn returns the shares that a server's metadata lists, and skips unreadable entries.
func AppSharesIn(metadata map[string]string) (shares []bus.AppShare) {
	for row := range strings.SplitSeq(metadata[AppSharesKey], shareSeparator) {
		if s, err := bus.ParseShare(row); err == nil {
			shares = append(shares, s)
		}
	}
	return shares
}

// RequestAppShares returns the shares that the server of any named node has, sorted, and the number of servers that have
// responded within 2 s. nc must be in account CTRL.
func RequestAppShares(ctx context.Context, nc *nats.Conn, nodes []string) (shares []bus.AppShare, responded int, err error) {
	servers, err := requestMetadata(ctx, nc, membersSubject, nodes)
	for _, info := range sharesOf(servers) {
		shares = append(shares, info.AppShare)
	}
	return shares, len(servers), err
}

// sharesOf returns the shares of any of the servers, sorted. servers has the metadata of each, by node.
func sharesOf(servers map[string]map[string]string) (all []bus.AppShareInfo) {
	holders := map[bus.AppShare][]string{}
	for node, metadata := range servers {
		for _, s := range AppSharesIn(metadata) {
			holders[s] = append(holders[s], node)
		}
	}
	shares := slices.SortedFunc(maps.Keys(holders), bus.AppShare.Compare)
	indirect := bus.IndirectShares(shares)
	for _, s := range shares {
		lacking := slices.DeleteFunc(slices.Sorted(maps.Keys(servers)), func(node string) bool { return slices.Contains(holders[s], node) })
		info := bus.AppShareInfo{AppShare: s, MissingOn: lacking}
		for _, pair := range indirect {
			if pair.Includes(s) {
				info.Warnings = append(info.Warnings, pair.String())
			}
		}
		all = append(all, info)
	}
	return all
}

// addShares gives each account the shares from and to it.
func addShares(accounts []bus.AppAccountInfo, shares []bus.AppShareInfo) {
	for i := range accounts {
		for _, s := range shares {
			if s.Involves(accounts[i].Name) {
				accounts[i].Shares = append(accounts[i].Shares, s)
			}
		}
	}
}
