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
