package rescue

import (
	"encoding/json"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/stream"
)

// dropInviteSecrets removes the token hashes from the reusable invites among records. A restored invite then admits nobody, as
// it may have been withdrawn after the backup. It still lists its hosts, expires absent ones, and can revoke them.
func dropInviteSecrets(records []stream.Record) {
	for n, r := range records {
		if !access.IsInviteKey(r.Key) {
			continue
		}
		if i, err := access.DecodeInvite(r); err == nil {
			i.Secret = ""
			records[n].Value, _ = json.Marshal(i) // what was decoded can be encoded
		}
	}
}

func reportWiderInvite(savedRecord, liveRecord stream.Record, add reportFunc) {
	saved, err1 := access.DecodeInvite(savedRecord)
	live, err2 := access.DecodeInvite(liveRecord)
	if err1 == nil && err2 == nil && saved.Status == bus.InviteWithdrawn && live.Status == bus.InviteOpen {
		add(bus.Command("unibusctl invite withdraw %s", live.ID), "invite %s is open here, and withdrawn in the backup", live.ID)
	}
}
