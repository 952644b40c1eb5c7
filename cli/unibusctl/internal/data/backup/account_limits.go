package backup

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/internal/account/applimit"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/sys"
)

// This file checks that an account can hold the streams of a backup.

// maxDiskOverrun is roughly how much an account can store beyond its limit before all servers know that it is full.
const maxDiskOverrun = 32 << 20

// declareHint is the end of the hints about creating an account or raising its limits.
const declareHint = "with unibusctl account add (for a cluster other than that of your profile, add --inventory FILE); or add --skip-account %s"

// checkDeclared returns a bus.Conflict error unless the account exists on every node's server. declared holds each
// node's application accounts. The error says which limits the account needs for the given streams.
func checkDeclared(account bus.AppAccount, declared map[string]sys.AppAccounts, streams []*StreamReport) error {
	for _, node := range slices.Sorted(maps.Keys(declared)) {
		if _, ok := declared[node][account]; ok {
			continue
		}

		// List the limits that the account needs, such as "disk=300MB". The account doesn't exist, so its usage and
		// current limits are zero.
		needs := requiredLimits(streams, jsapi.AccountInfo{})
		return bus.E(bus.Conflict, "create the missing account before you restore: the backup has streams of account %s, "+
			"which %s does not declare. These streams need the account limits %s%s",
			account, node, strings.Join(applimit.Lacking(jsapi.AccountLimits{} /* current */, needs /* minimum */, needs /* to suggest */), " "),
			adviseHeadroom(streams, jsapi.AccountInfo{})).
			WithHint("declare the account "+declareHint, account) // declareHint ends with "--skip-account %s"
	}
	return nil
}

// requiredLimits returns the limits that an account with the given current usage needs in order to restore streams. The
// disk limit must cover both the stored bytes and the bytes that max_bytes reserves.
func requiredLimits(streams []*StreamReport, usage jsapi.AccountInfo) jsapi.AccountLimits {
	needs := jsapi.AccountLimits{Streams: usage.Streams}
	for _, report := range streams {
		if report.Action != ActionWrite { // the restore won't write this stream
			continue
		}

		usage.Disk += report.Bytes * int64(report.Replicas)
		needs.Consumers = max(needs.Consumers, int64(report.Consumers))

		// The server rejects a stream whose max_consumers exceeds the account's limit. The restore drops that setting
		// if the stream is renamed, or if no account can have such a limit.
		if report.As == "" && !applimit.FitsNoAccount(report.saved.settings.MaxConsumers) {
			needs.Consumers = max(needs.Consumers, int64(report.saved.settings.MaxConsumers))
		}

		// A stream that replaces an empty one is already counted in usage. One that is restored under another name (As)
		// gets no max_bytes, and so reserves nothing.
		if !report.replacesEmpty {
			needs.Streams++
		}
		if !report.replacesEmpty && report.As == "" {
			usage.Reserved += max(report.saved.settings.MaxBytes, 0) * int64(report.Replicas)
		}
	}

	needs.Disk = max(usage.Disk, usage.Reserved)
	return needs
}

// reservePairSpace marks the streams for which the account has too little disk space to use the faster upload to two
// replicas.
func reservePairSpace(streams []*StreamReport, spare streamio.SpareDisk) {
	for _, report := range streams {
		if report.Action == ActionWrite && !spare.ReservePair(report.original(), report.Replicas) {
			report.singleReplicaReason = streamio.NoSpaceForPair
		}
	}
}

// adviseHeadroom returns a clause for an error message, such as "; disk=300MB leaves the headroom that ...". A full
// stream needs some spare disk space to discard old messages, and the clause recommends a limit that leaves it after
// streams are restored. It returns "" if the account's limit is already enough. This is only advice, because a backup
// must always fit into the account that it was made from.
func adviseHeadroom(streams []*StreamReport, usage jsapi.AccountInfo) string {
	// Add up the space that max_bytes settings reserve, and the space used outside them. All of the current data is
	// counted as outside, which errs on the large side.
	space := bus.AppReservation{Reserved: usage.Reserved, Unreserved: usage.Disk}
	for _, report := range streams {
		if report.Action != ActionWrite {
			continue
		}
		switch maxBytes := report.saved.settings.MaxBytes; {
		case maxBytes <= 0 || report.As != "": // a stream restored under another name gets no max_bytes
			space.Unreserved += report.Bytes * int64(report.Replicas)
		case !report.replacesEmpty:
			space.Reserved += maxBytes * int64(report.Replicas)
		}
	}

	if usage.Limits.Disk < 0 || !space.LacksHeadroom(usage.Limits.Disk) { // a negative limit means unlimited
		return ""
	}
	return fmt.Sprintf("; disk=%dMB leaves the headroom that a full stream needs to discard old messages",
		(space.Needed()+1<<20-1)>>20) // bytes to MB, rounded up
}

// checkMaxPayload returns a bus.Conflict error if the servers would reject a message in the backup, because max_payload
// was higher when it was stored. It also records the servers' max_payload in each report.
func checkMaxPayload(ctx context.Context, c *streamio.Client, account bus.AppAccount, streams []*StreamReport) error {
	nc, err := c.Conn(ctx)
	if err != nil {
		return accountError(account, err)
	}

	for _, report := range streams {
		report.maxPayload = int(nc.MaxPayload())

		// size is that of the stream's largest message.
		if size := report.saved.sizes.published; report.Action == ActionWrite && int64(size) > nc.MaxPayload() {
			return bus.E(bus.Conflict, "stream %s of account %s has a message of %d bytes, which is too large to restore: "+
				"the servers need max_payload: %dMB",
				report.Stream, account, size, (size+1<<20-1)>>20). // bytes to MB, rounded up
				WithHint("raise max_payload in nats.conf and run unibusctl cluster apply. To restore without this account, "+
					"add --skip-account %s", account)
		}
	}
	return nil
}
