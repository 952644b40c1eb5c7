package accesstest

import (
	"reflect"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// Fate says what happens to a field when an operation, such as export or restore, copies its record. It is Kept, Secret, or
// the reason why the field is dropped.
type Fate string

const (
	// Kept means that the field has the same value afterwards.
	Kept Fate = "kept"
	// Secret means that the value must not even appear in the operation's output.
	Secret Fate = "secret"
)

// The reasons for dropping a field.
const (
	droppedHistory  Fate = "it says when or by whom the record was written, and the operation writes a new one"
	droppedInternal Fate = "the services maintain it"
	droppedEnded    Fate = "what has ended is left out"
	droppedPersonal Fate = "only the user can set it"
	setBySignIn     Fate = "a sign-in creates it"
	setByInvite     Fate = "joining with a reusable invite creates it"
	droppedDerived  Fate = "it rests on another decision, so the operation grants nothing for it"
	notImportable   Fate = "import documents do not have it, and refuse unknown fields; apply sets it afterwards"
	setByNewRoom    Fate = "the new room has its own; room move names what differs"
	boundToKey      Fate = "it belongs to the key, and not to the person"
	unaffected      Fate = "the operation does not copy this kind of record"
)

// Field names a field of a stored record, and says whether each operation that copies records preserves it.
type Field struct {
	Name string // path from the record's type, such as Room.Retention.MaxBytes

	Export  Fate // access export, then apply where the record is missing
	Import  Fate // unibusctl import
	Restore Fate // backup, then restore: whole, with --merge, and with --room
	Move    Fate // room move

	// Rotation is the field's fate when a user's key is replaced (user rotate). Rooms and hooks are not rewritten, so code
	// that reads a key from them must resolve it to the user's current key: see access.HeldSince. TestRotationKeepsFields in
	// internal/control/change checks this column.
	Rotation Fate
}

// Fields lists every field of the access records, and what each copying operation does with it. A new field needs a row here,
// and a value in NewSamples. TestFieldsSurvive in test/grants then checks it against each operation that keeps it.
var Fields = []Field{
	// name, export, import, restore, move, rotation
	{"Room.V", Kept, Kept, Kept, droppedInternal, Kept},
	{"Room.ID", Kept, Kept, Kept, setByNewRoom, Kept},
	{"Room.Status", Kept, Kept, Kept, setByNewRoom, Kept},
	{"Room.Durable", Kept, Kept, Kept, setByNewRoom, Kept},
	{"Room.Encrypted", Kept, Kept, Kept, setByNewRoom, Kept},
	{"Room.Description", Kept, Kept, Kept, Kept, Kept},
	{"Room.Creator", droppedHistory, Kept, Kept, droppedHistory, Kept},
	{"Room.CreatedAt", droppedHistory, droppedHistory, Kept, droppedHistory, Kept},
	{"Room.ArchivedAt", droppedEnded, droppedHistory, Kept, droppedHistory, Kept},
	{"Room.Retention.MinAgeSeconds", Kept, notImportable, Kept, setByNewRoom, Kept},
	{"Room.Retention.MaxAgeSeconds", Kept, notImportable, Kept, setByNewRoom, Kept},
	{"Room.Retention.MaxBytes", Kept, notImportable, Kept, setByNewRoom, Kept},
	{"Room.Retention.MaxMessages", Kept, notImportable, Kept, setByNewRoom, Kept},
	{"Room.Retention.ArchivedSeconds", Kept, notImportable, Kept, setByNewRoom, Kept},
	{"Room.Retention.State", Kept, "import documents do not have it, and refuse unknown fields", Kept, setByNewRoom, Kept},
	{"Room.Retention.Jobs", Kept, "import documents do not have it, and refuse unknown fields", Kept, setByNewRoom, Kept},
	{"Room.Purged", droppedEnded, droppedInternal, Kept, droppedInternal, Kept},
	{"Room.Returns", droppedEnded, droppedInternal, Kept, droppedInternal, Kept},
	{"Room.Hidden", droppedInternal, droppedInternal, Kept, droppedInternal, Kept},
	{"Room.Payer", droppedHistory, droppedHistory, Kept, droppedHistory, Kept},
	{"Room.Unerased", droppedInternal, droppedInternal, Kept, droppedInternal, Kept},
	{"Room.Begun", droppedInternal, droppedInternal, Kept, droppedInternal, Kept},
	{"Room.GrantTo", Kept, notImportable, Kept, setByNewRoom, Kept},
	{"Room.GrantToBy", droppedHistory, droppedHistory, Kept, droppedHistory, Kept},
	{"Room.GrantToAt", droppedHistory, droppedHistory, Kept, droppedHistory, Kept},
	{"Room.DurableSince", droppedHistory, droppedHistory, Kept, droppedHistory, Kept},
	{"Room.ReservedQueue", droppedInternal, droppedInternal, Kept, droppedInternal, Kept},
	{"Room.RestrictQueues", Kept, Kept, Kept, setByNewRoom, Kept},
	{"Room.Holds", droppedInternal, droppedInternal, Kept, droppedInternal, Kept},

	{"Membership.V", Kept, Kept, Kept, Kept, Kept},
	{"Membership.Room", Kept, Kept, Kept, setByNewRoom, Kept},
	{"Membership.User", Kept, Kept, Kept, Kept, boundToKey},
	{"Membership.Role", Kept, Kept, Kept, Kept, Kept},
	{"Membership.Status", Kept, Kept, Kept, Kept, Kept},
	{"Membership.AddedAt", droppedHistory, droppedHistory, Kept, droppedHistory, Kept},
	{"Membership.AddedBy", droppedHistory, droppedHistory, Kept, droppedHistory, Kept},
	{"Membership.RemovedAt", droppedEnded, droppedEnded, Kept, droppedEnded, Kept},
	{"Membership.RemovedBy", droppedEnded, droppedEnded, Kept, droppedEnded, Kept},
	{"Membership.ExpiresAt", Kept, notImportable, Kept, Kept, Kept},
	{"Membership.Afterwards", Kept, notImportable, Kept, "it becomes the role; room move names the temporary one", Kept},
	{"Membership.OwnerSince", droppedHistory, droppedHistory, Kept, droppedHistory, Kept},
	{"Membership.Answers", droppedHistory, droppedHistory, Kept, droppedHistory, Kept},
	{"Membership.Through", droppedDerived, droppedDerived, Kept, droppedDerived, droppedDerived},
	{"Membership.Assigned", droppedHistory, droppedHistory, Kept, droppedHistory, Kept},
	{"Membership.Topics.Subscribe", Kept, notImportable, Kept, Kept, Kept},
	{"Membership.Topics.Publish", Kept, notImportable, Kept, Kept, Kept},
	{"Membership.TopicsChangedAt", droppedHistory, droppedHistory, Kept, droppedHistory, Kept},
	{"Membership.Adds", droppedHistory, droppedHistory, Kept, droppedHistory, Kept},
	{"Membership.Admission", droppedPersonal, droppedPersonal, Kept, droppedPersonal, boundToKey},

	{"User.V", Kept, Kept, Kept, unaffected, Kept},
	{"User.Key", Kept, Kept, Kept, unaffected, boundToKey},
	{"User.Handle", Kept, Kept, Kept, unaffected, Kept},
	{"User.Role", Kept, Kept, Kept, unaffected, Kept},
	{"User.Status", Kept, Kept, Kept, unaffected, Kept},
	{"User.ExpiresAt", Kept, Kept, Kept, unaffected, Kept},
	{"User.CreatedAt", droppedHistory, droppedHistory, Kept, unaffected, droppedHistory},
	{"User.CreatedBy", droppedHistory, droppedHistory, Kept, unaffected, droppedHistory},
	{"User.RevokedAt", droppedEnded, droppedHistory, Kept, unaffected, boundToKey},
	{"User.InterruptedAt", droppedHistory, droppedHistory, Kept, unaffected, Kept},
	{"User.SecretsKeptAt", droppedEnded, droppedHistory, Kept, unaffected, boundToKey},
	{"User.KeptSecrets", droppedEnded, droppedHistory, Kept, unaffected, boundToKey},
	{"User.AdminSince", droppedHistory, droppedHistory, Kept, unaffected, Kept},
	{"User.EncryptionKey", droppedPersonal, droppedPersonal, Kept, unaffected, boundToKey},
	{"User.Budget", Kept, notImportable, Kept, unaffected, Kept},
	{"User.Machine", Kept, notImportable, Kept, unaffected, Kept},
	{"User.KeyDisabled", Kept, notImportable, Kept, unaffected, boundToKey},
	{"User.Consent", droppedPersonal, droppedPersonal, Kept, unaffected, Kept},
	{"User.Asks", droppedPersonal, droppedPersonal, Kept, unaffected, Kept},
	{"User.Grants", Kept, notImportable, Kept, unaffected, Kept},
	{"User.DefaultAccount", Kept, notImportable, Kept, unaffected, Kept},
	{"User.Home", "home users are in their account's own file", notImportable, Kept, unaffected, Kept},
	{"User.Ownerships", droppedHistory, droppedHistory, Kept, unaffected, Kept},
	{"User.Tokens", Secret, notImportable, Kept, unaffected, boundToKey},
	{"User.Workloads", "the file has those that work, and apply creates them anew", notImportable, Kept, unaffected, Kept},
	{"User.RotatedTo", droppedEnded, droppedHistory, Kept, unaffected, boundToKey},
	{"User.Rotates", droppedHistory, droppedHistory, Kept, unaffected, boundToKey},
	{"User.Becomes", droppedInternal, droppedInternal, Kept, unaffected, droppedInternal},

	{"User.Enrollment.Invite", setByInvite, setByInvite, Kept, unaffected, Kept},
	{"User.Enrollment.Handle", setByInvite, setByInvite, Kept, unaffected, Kept},
	{"User.Enrollment.ExpiredAt", setByInvite, setByInvite, Kept, unaffected, Kept},
	{"User.Enrollment.Until", setByInvite, setByInvite, Kept, unaffected, Kept},

	{"User.Hook.Room", Kept, notImportable, Kept, unaffected, Kept},
	{"User.Hook.Name", Kept, notImportable, Kept, unaffected, Kept},
	{"User.Hook.Topic", Kept, notImportable, Kept, unaffected, Kept},
	{"User.Hook.Template", Kept, notImportable, Kept, unaffected, Kept},
	{"User.Hook.Secrets", Secret, notImportable, Kept, unaffected, Kept},
	{"User.Hook.Signed", Kept, notImportable, Kept, unaffected, Kept},
	{"User.Hook.ExpectSeconds", Kept, notImportable, Kept, unaffected, Kept},
	{"User.Hook.Reads", "the file has it, and apply leaves such a hook to an owner of the room", notImportable, Kept, unaffected, Kept},

	{"User.Account.Issuer", setBySignIn, setBySignIn, Kept, unaffected, Kept},
	{"User.Account.Client", setBySignIn, setBySignIn, Kept, unaffected, Kept},
	{"User.Account.Subject", setBySignIn, setBySignIn, Kept, unaffected, Kept},
	{"User.Account.Groups", setBySignIn, setBySignIn, Kept, unaffected, Kept},
	{"User.Account.SignedInAt", setBySignIn, setBySignIn, Kept, unaffected, Kept},
	{"User.Account.SeenAt", setBySignIn, setBySignIn, Kept, unaffected, Kept},
	{"User.Account.LacksAt", setBySignIn, setBySignIn, Kept, unaffected, Kept},
	{"User.Account.Until", setBySignIn, setBySignIn, Kept, unaffected, Kept},

	{"SSO.V", Kept, notImportable, Kept, unaffected, Kept},
	{"SSO.Issuer", Kept, notImportable, Kept, unaffected, Kept},
	{"SSO.Client", Kept, notImportable, Kept, unaffected, Kept},
	{"SSO.Lasts", Kept, notImportable, Kept, unaffected, Kept},
	{"SSO.SignIn", Kept, notImportable, Kept, unaffected, Kept},
	{"SSO.Groups", Kept, notImportable, Kept, unaffected, Kept},
	{"SSO.Claim", Kept, notImportable, Kept, unaffected, Kept},
	{"SSO.Scopes", Kept, notImportable, Kept, unaffected, Kept},
	{"SSO.Params", Kept, notImportable, Kept, unaffected, Kept},
	{"SSO.Redirect", Kept, notImportable, Kept, unaffected, Kept},
	{"SSO.ClientSecret", Kept, notImportable, Kept, unaffected, Kept}, // a public client's secret: GET /sso returns it to anybody
	{"SSO.CA", Kept, notImportable, Kept, unaffected, Kept},
	{"SSO.NoReplace", Kept, notImportable, Kept, unaffected, Kept},
	{"SSO.Previous", Kept, notImportable, Kept, unaffected, Kept},
	{"SSO.Userinfo", Kept, notImportable, Kept, unaffected, Kept},
	{"SSO.ChangedAt", droppedHistory, droppedHistory, Kept, unaffected, Kept},
	{"SSO.ChangedBy", droppedHistory, droppedHistory, Kept, unaffected, Kept},
}

// Value returns the value of this field in a record. ok is false if the record is of another type, or lacks the
// part that has the field, such as a hook.
func (f Field) Value(record any) (value reflect.Value, ok bool) {
	value = reflect.ValueOf(record)
	path := strings.Split(f.Name, ".")
	if value.Type().Name() != path[0] {
		return value, false
	}

	for _, name := range path[1:] {
		if value = reflect.Indirect(value); !value.IsValid() {
			return value, false
		}
		value = value.FieldByName(name)
	}
	return value, value.IsValid()
}

// fieldNames returns the path of every field in the access records, found by reflection. The Fields table must have a
// row for each.
func fieldNames() (names []string) {
	// Operations such as export copy these types as a whole, but look into every other struct of package bus.
	copiedWhole := map[reflect.Type]bool{reflect.TypeFor[bus.EncryptionKey](): true, reflect.TypeFor[bus.Consent](): true}

	var walk func(prefix string, t reflect.Type)
	walk = func(prefix string, t reflect.Type) {
		for field := range t.Fields() {
			inner := field.Type
			if inner.Kind() == reflect.Pointer {
				inner = inner.Elem()
			}
			switch {
			case field.Anonymous:
				walk(prefix, inner)
			case inner.Kind() == reflect.Struct && strings.HasPrefix(inner.PkgPath(), "unibus.internal/") && !copiedWhole[inner]:
				walk(prefix+field.Name+".", inner)
			default:
				names = append(names, prefix+field.Name)
			}
		}
	}

	for _, record := range []any{bus.Room{}, record.Membership{}, record.User{}, bus.SSO{}} {
		t := reflect.TypeOf(record)
		walk(t.Name()+".", t)
	}
	return names
}
