package rescue

import (
	"encoding/json"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/natsd/stream"
)

// dropInviteSecrets removes the token hashes from the reusable invites among records, in place. A restored invite then
// admits nobody, because it may have been withdrawn after the backup. The invite itself stays, so that the hosts that
// joined with it can still be listed, expired when absent, and revoked.
func dropInviteSecrets(records []stream.Record) {
	for i, r := range records {
		if !access.IsInviteKey(r.Key) {
			continue
		}
		if invite, err := access.DecodeInvite(r); err == nil {
			invite.Secret = ""
			records[i].Value, _ = json.Marshal(invite) // can't fail for a value that was just decoded
		}
	}
}

// reportWiderInvite reports a reusable invite that is open in the cluster, but withdrawn in the snapshot.
func reportWiderInvite(savedRecord, liveRecord stream.Record, report reportFunc) {
	saved, err1 := access.DecodeInvite(savedRecord)
	live, err2 := access.DecodeInvite(liveRecord)
	if err1 == nil && err2 == nil && saved.Status == bus.InviteWithdrawn && live.Status == bus.InviteOpen {
		report(bus.Command("unibusctl invite withdraw %s", live.ID), "invite %s is open here, and withdrawn in the backup", live.ID)
	}
}
