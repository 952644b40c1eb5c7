package bus

// OwnerTerm is the word that describes the permissions of an account's owner.
const OwnerTerm = "owner"

// OwnerRights returns the permissions of an account's owner: full access, and managing who else has access.
func OwnerRights() AccountRights { return AccountRights{Mode: AccountFull, Owner: true} }

// ReasonOwnersNeedUpgrade is the reason why a cluster can't store an owner, a home account or a delegated grant: its
// upgrade to storage format version 13 isn't finished.
const ReasonOwnersNeedUpgrade ErrorReason = "owners_need_upgrade"

// AttentionFormerOwner is the kind of attention item for a former owner of an account who may know working secrets.
const AttentionFormerOwner AttentionKind = "former_owner"

// validateHome checks that an invite with a home account gives nothing but access to that account.
func (i NewInvite) validateHome() error {
	switch {
	case i.Home == "":
		return nil
	case len(i.Accounts) != 1 || i.Accounts[0].Account != i.Home || len(i.Rooms) > 0:
		return E(Invalid, "an invite to the home account %s must grant that account, and no other accounts or rooms", i.Home)
	case i.Role != Member || i.Accounts[0].Owner:
		return E(Invalid, "an invite to the home account %s can't make an admin, an auditor or an owner", i.Home)
	case i.Reusable != nil:
		return E(Invalid, "an invite to the home account %s can't be reusable", i.Home)
	case i.Handle == "":
		return E(Invalid, "an invite to the home account %s needs a username that starts with %s-", i.Home, i.Home)
	}
	return nil
}
