package sys

import (
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/shareset"
)

// AppSharesKey is the account list with a server's shares between application accounts. A configuration without
// shares lacks it.
const AppSharesKey = "unibus_shares"

const shareSeparator = "; "

// FormatAppShares returns the value of [AppSharesKey], which lists each share in its text form.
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

// RequestAppShares returns the sorted list of shares (exports between application accounts) that any of the named nodes
// has, and the number of servers that responded within 2 s. nc must be in the control-plane account, CTRL.
func RequestAppShares(ctx context.Context, nc *nats.Conn, nodes []string) (shares []bus.AppShare, responded int, err error) {
	servers, err := requestMetadata(ctx, nc, controlSubjects(), nodes)
	for _, info := range sharesOf(servers) {
		shares = append(shares, info.AppShare)
	}
	return shares, len(servers), err
}

// sharesOf returns the sorted list of shares (exports between application accounts) that any of the servers has, each
// with the nodes that lack it and any warnings. servers holds each server's metadata, by node name.
func sharesOf(servers map[string]map[string]string) (infos []bus.AppShareInfo) {
	nodesByShare := map[bus.AppShare][]string{}
	for node, metadata := range servers {
		for _, s := range AppSharesIn(metadata) {
			nodesByShare[s] = append(nodesByShare[s], node)
		}
	}

	shares := slices.SortedFunc(maps.Keys(nodesByShare), bus.AppShare.Compare)
	indirect := shareset.IndirectShares(shares)
	for _, s := range shares {
		missingOn := slices.DeleteFunc(slices.Sorted(maps.Keys(servers)),
			func(node string) bool { return slices.Contains(nodesByShare[s], node) })
		info := bus.AppShareInfo{AppShare: s, MissingOn: missingOn}
		for _, pair := range indirect {
			if pair.Includes(s) {
				info.Warnings = append(info.Warnings, pair.String())
			}
		}
		infos = append(infos, info)
	}
	return infos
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
