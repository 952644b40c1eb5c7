package sys

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
)

// AppAccountsKey is the account list (see [ListKeys]) with a server's application accounts. A server reports an account's
// limits only to the clients of that account, so its configuration repeats them here.
const AppAccountsKey = "unibus_accounts"

// AppAccounts are the application accounts of one server's configuration.
type AppAccounts map[bus.AppAccount]bus.AppAccountLimits

// listedLimits returns the fields of l in the order of the metadata: an *int64 for a size, and an *int for a count. A new limit
// comes last, where earlier releases ignore it.
func listedLimits(l *bus.AppAccountLimits) []any {
	return []any{&l.Disk, &l.Memory, &l.Streams, &l.Consumers, &l.Connections}
}

// minListedLimits is how many limits each entry of the metadata has. Later ones are left out while they are not set.
const minListedLimits = 5

// formatLimits encodes an account's limits for the server's metadata, as colon-separated numbers with sizes in MiB.
func formatLimits(l bus.AppAccountLimits) string {
	var numbers []string
	for _, field := range listedLimits(&l) {
		switch field := field.(type) {
		case *int64:
			numbers = append(numbers, strconv.FormatInt(*field>>20, 10))
		case *int:
			numbers = append(numbers, strconv.Itoa(*field))
		}
	}

	// Leave out optional limits at the end that aren't set.
	for len(numbers) > minListedLimits && numbers[len(numbers)-1] == "0" {
		numbers = numbers[:len(numbers)-1]
	}
	return strings.Join(numbers, ":")
}

// parseLimits decodes the output of formatLimits. It ignores extra numbers from later releases. ok is false if a number
// is malformed or there are too few.
func parseLimits(text string) (l bus.AppAccountLimits, ok bool) {
	numbers := strings.Split(text, ":")
	fields := listedLimits(&l)
	for i := range min(len(numbers), len(fields)) {
		if _, err := fmt.Sscanf(numbers[i], "%d", fields[i]); err != nil {
			return l, false
		}
		if size, isSize := fields[i].(*int64); isSize { // only sizes are int64
			*size <<= 20 // MiB to bytes
		}
	}
	return l, len(numbers) >= minListedLimits
}

// String returns the value of [AppAccountsKey]: NAME:DISK:MEMORY:STREAMS:CONSUMERS:CONNECTIONS for each account, with sizes in
// MiB.
func (all AppAccounts) String() string {
	var words []string
	for _, name := range slices.Sorted(maps.Keys(all)) {
		words = append(words, string(name)+":"+formatLimits(all[name]))
	}
	return strings.Join(words, " ")
}

// AppAccountsIn returns the accounts that a server's metadata lists, and skips unreadable entries. It returns nil only
// if the metadata lacks [AppAccountsKey].
func AppAccountsIn(metadata map[string]string) AppAccounts {
	list, ok := metadata[AppAccountsKey]
	if !ok {
		return nil
	}

	accounts := AppAccounts{}
	for entry := range strings.FieldsSeq(list) {
		nameText, limitsText, _ := strings.Cut(entry, ":")
		name, err := bus.ParseAppAccount(nameText)
		if err != nil {
			continue
		}
		if limits, ok := parseLimits(limitsText); ok {
			accounts[name] = limits
		}
	}
	return accounts
}

// RequestAppAccounts asks the servers of the named nodes for their application accounts. nc must be in the
// control-plane account, CTRL. The result omits a node that hasn't answered within 2 s, and has nil for a node whose
// metadata lacks [AppAccountsKey].
func RequestAppAccounts(ctx context.Context, nc *nats.Conn, nodes []string) (map[string]AppAccounts, error) {
	servers, err := requestMetadata(ctx, nc, controlSubjects(), nodes)
	return accountsOf(servers), err
}

func accountsOf(servers map[string]map[string]string) map[string]AppAccounts {
	out := map[string]AppAccounts{}
	for node, metadata := range servers {
		out[node] = AppAccountsIn(metadata)
	}
	return out
}
