package backup

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/sys"
	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/internal/applimit"
	"unibus.internal/internal/jsapi"
)

// This file checks that an account can take the streams of a backup.

// maxDiskOverrun is about what an account can store before all servers know that it is full.
const maxDiskOverrun = 32 << 20

// declareHint tells how to give an account a row or other limits.
const declareHint = "with unibusctl account add (or local account add, which takes --dir); or add --skip-account %s"

func checkDeclared(account bus.AppAccount, declared map[string]sys.AppAccounts, streams []*StreamReport) error {
	for _, node := range slices.Sorted(maps.Keys(declared)) {
		if _, ok := declared[node][account]; ok {
			continue
		}
		needs := needsOf(streams, jsapi.AccountInfo{})
		return bus.E(bus.Conflict, "create the missing account before you restore: the backup has streams of account %s, "+
			"which %s does not declare. These streams need the account limits %s%s",
			account, node, strings.Join(applimit.Lacking(jsapi.AccountLimits{}, needs, needs), " "), adviseHeadroom(streams, jsapi.AccountInfo{})).
			WithHint("declare the account "+declareHint, account)
	}
	return nil
}

// needsOf returns the limits that an account needs for the streams to be written. The disk must hold both all that is stored and
// all that max_bytes reserves.
func needsOf(streams []*StreamReport, now jsapi.AccountInfo) jsapi.AccountLimits {
	needs := jsapi.AccountLimits{Streams: now.Streams}
	for _, report := range streams {
		if report.Action != ActionWrite {
			continue
		}
		now.Disk += report.Bytes * int64(report.Replicas)
		needs.Consumers = max(needs.Consumers, int64(report.Consumers))
		if !report.isReplaced {
			needs.Streams++
		}
		if !report.isReplaced && report.As == "" {
			now.Reserved += max(report.saved.settings.MaxBytes, 0) * int64(report.Replicas)
		}
	}
	needs.Disk = max(now.Disk, now.Reserved)
	return needs
}

// planPairs finds the streams for whose fast upload the account has no room.
func planPairs(streams []*StreamReport, spare streamio.SpareDisk) {
	for _, report := range streams {
		if report.Action == ActionWrite && !spare.TakePair(report.original(), report.Replicas) {
			report.whyAlone = streamio.AloneForRoom
		}
	}
}

// adviseHeadroom returns a clause that names the disk limit which the streams to be written need in order to discard their old
// messages when full. It returns "" if the account has that much. This is only advice, because a backup must always fit into the
// account that it was made from.
func adviseHeadroom(streams []*StreamReport, now jsapi.AccountInfo) string {
	// What is stored already may or may not be within a reservation, so this errs on the large side.
	space := bus.AppReservation{Reserved: now.Reserved, Unreserved: now.Disk}
	for _, report := range streams {
		if report.Action != ActionWrite {
			continue
		}
		switch maxBytes := report.saved.settings.MaxBytes; {
		case maxBytes <= 0 || report.As != "":
			space.Unreserved += report.Bytes * int64(report.Replicas)
		case !report.isReplaced:
			space.Reserved += maxBytes * int64(report.Replicas)
		}
	}
	if now.Limits.Disk < 0 || !space.LacksHeadroom(now.Limits.Disk) {
		return ""
	}
	return fmt.Sprintf("; disk=%dMB leaves the headroom that a full stream needs to discard old messages", (space.Needed()+1<<20-1)>>20)
}

// checkMaxPayload returns a bus.Conflict error if the servers would refuse a message of the backup, because max_payload was higher
// when the message was stored.
func checkMaxPayload(ctx context.Context, c *streamio.Client, account bus.AppAccount, streams []*StreamReport) error {
	nc, err := c.Conn(ctx)
	if err != nil {
		return accountError(account, err)
	}
	for _, report := range streams {
		report.maxPayload = int(nc.MaxPayload())
		if size := report.saved.sizes.published; report.Action == ActionWrite && int64(size) > nc.MaxPayload() {
			return bus.E(bus.Conflict, "stream %s of account %s has a message of %d bytes, which is too large to restore: "+
				"the servers need max_payload: %dMB",
				report.Stream, account, size, (size+1<<20-1)>>20).
				WithHint("raise max_payload in nats.conf and run unibusctl cluster apply. To restore without this account, "+
					"add --skip-account %s", account)
		}
	}
	return nil
}
