package accesstest

import (
	"reflect"
	"strings"

	"unibus.internal/bus"
)

// Fate says what an operation does with a field: Kept, Secret, or the reason why it drops the field.
type Fate string

const (
	// Kept means that the field has the same value afterwards.
	Kept Fate = "kept"
	// Secret means that the value must not even appear in the operation's output.
	Secret Fate = "secret"
)

// The reasons for dropping a field.
const (
	history    Fate = "it says when or by whom the record was written, and the operation writes a new one"
	internal   Fate = "the services maintain it"
	ended      Fate = "what has ended is left out"
	personal   Fate = "only the user can set it"
	bySignIn   Fate = "a sign-in creates it"
	noAccess   Fate = "it rests on another decision, so the operation grants nothing for it"
	noDocument Fate = "import documents do not have it, and refuse unknown fields; apply sets it afterwards"
	ownSetting Fate = "the new room has its own; room move names what differs"
	ofTheKey   Fate = "it belongs to the key, and not to the person"
	unaffected Fate = "the operation does not copy this kind of record"
)

// Field is a field of a stored record, and its fate in each operation that copies records.
type Field struct {
	Name string // path from the record's type, such as Room.Retention.MaxBytes

	Export  Fate // access export, then apply where the record is missing
	Import  Fate // unibusctl import
	Restore Fate // backup, then restore: whole, with --merge, and with --room
	Move    Fate // room move

	// Rotation is user rotate. It leaves rooms and hooks as they are, so whoever reads a key in them must
	// follow it to the person: see access.HeldSince. TestRotationKeepsFields in bus/change checks this column.
	Rotation Fate
}

// Fields classifies every field of the records about access. A new field needs a row here, and a value in
// NewSamples. TestFieldsSurvive in test/operate then sends it through each operation that keeps it.
var Fields = []Field{
	// name, export, import, restore, move, rotation
	{"Room.V", Kept, Kept, Kept, internal, Kept},
	{"Room.ID", Kept, Kept, Kept, ownSetting, Kept},
	{"Room.Status", Kept, Kept, Kept, ownSetting, Kept},
	{"Room.Durable", Kept, Kept, Kept, ownSetting, Kept},
	{"Room.Encrypted", Kept, Kept, Kept, ownSetting, Kept},
	{"Room.Description", Kept, Kept, Kept, Kept, Kept},
	{"Room.Creator", history, Kept, Kept, history, Kept},
	{"Room.CreatedAt", history, history, Kept, history, Kept},
	{"Room.ArchivedAt", ended, history, Kept, history, Kept},
	{"Room.Retention.MinAgeSeconds", Kept, noDocument, Kept, ownSetting, Kept},
	{"Room.Retention.MaxAgeSeconds", Kept, noDocument, Kept, ownSetting, Kept},
	{"Room.Retention.MaxBytes", Kept, noDocument, Kept, ownSetting, Kept},
	{"Room.Retention.MaxMessages", Kept, noDocument, Kept, ownSetting, Kept},
	{"Room.Retention.ArchivedSeconds", Kept, noDocument, Kept, ownSetting, Kept},
	{"Room.Purged", ended, internal, Kept, internal, Kept},
	{"Room.Returns", ended, internal, Kept, internal, Kept},
	{"Room.Hidden", internal, internal, Kept, internal, Kept},
	{"Room.Payer", history, history, Kept, history, Kept},
	{"Room.Unerased", internal, internal, Kept, internal, Kept},
	{"Room.Begun", internal, internal, Kept, internal, Kept},
	{"Room.GrantTo", Kept, noDocument, Kept, ownSetting, Kept},
	{"Room.GrantToBy", history, history, Kept, history, Kept},
	{"Room.GrantToAt", history, history, Kept, history, Kept},
	{"Room.DurableSince", history, history, Kept, history, Kept},
	{"Room.ReservedQueue", internal, internal, Kept, internal, Kept},
	{"Room.RestrictQueues", Kept, Kept, Kept, ownSetting, Kept},
	{"Room.Holds", internal, internal, Kept, internal, Kept},

	{"Membership.V", Kept, Kept, Kept, Kept, Kept},
	{"Membership.Room", Kept, Kept, Kept, ownSetting, Kept},
	{"Membership.User", Kept, Kept, Kept, Kept, ofTheKey},
	{"Membership.Role", Kept, Kept, Kept, Kept, Kept},
	{"Membership.Status", Kept, Kept, Kept, Kept, Kept},
	{"Membership.AddedAt", history, history, Kept, history, Kept},
	{"Membership.AddedBy", history, history, Kept, history, Kept},
	{"Membership.RemovedAt", ended, ended, Kept, ended, Kept},
	{"Membership.RemovedBy", ended, ended, Kept, ended, Kept},
	{"Membership.ExpiresAt", Kept, noDocument, Kept, Kept, Kept},
	{"Membership.Afterwards", Kept, noDocument, Kept, "it becomes the role; room move names the temporary one", Kept},
	{"Membership.OwnerSince", history, history, Kept, history, Kept},
	{"Membership.Answers", history, history, Kept, history, Kept},
	{"Membership.Through", noAccess, noAccess, Kept, noAccess, noAccess},
	{"Membership.Adds", history, history, Kept, history, Kept},
	{"Membership.Admission", personal, personal, Kept, personal, ofTheKey},

	{"User.V", Kept, Kept, Kept, unaffected, Kept},
	{"User.Key", Kept, Kept, Kept, unaffected, ofTheKey},
	{"User.Handle", Kept, Kept, Kept, unaffected, Kept},
	{"User.Role", Kept, Kept, Kept, unaffected, Kept},
	{"User.Status", Kept, Kept, Kept, unaffected, Kept},
	{"User.ExpiresAt", Kept, Kept, Kept, unaffected, Kept},
	{"User.CreatedAt", history, history, Kept, unaffected, history},
	{"User.CreatedBy", history, history, Kept, unaffected, history},
	{"User.RevokedAt", ended, history, Kept, unaffected, ofTheKey},
	{"User.InterruptedAt", history, history, Kept, unaffected, Kept},
	{"User.AdminSince", history, history, Kept, unaffected, Kept},
	{"User.EncryptionKey", personal, personal, Kept, unaffected, ofTheKey},
	{"User.Budget", Kept, noDocument, Kept, unaffected, Kept},
	{"User.Consent", personal, personal, Kept, unaffected, Kept},
	{"User.Asks", personal, personal, Kept, unaffected, Kept},
	{"User.RotatedTo", ended, history, Kept, unaffected, ofTheKey},
	{"User.Rotates", history, history, Kept, unaffected, ofTheKey},
	{"User.Becomes", internal, internal, Kept, unaffected, internal},

	{"User.Hook.Room", Kept, noDocument, Kept, unaffected, Kept},
	{"User.Hook.Name", Kept, noDocument, Kept, unaffected, Kept},
	{"User.Hook.Topic", Kept, noDocument, Kept, unaffected, Kept},
	{"User.Hook.Template", Kept, noDocument, Kept, unaffected, Kept},
	{"User.Hook.Secrets", Secret, noDocument, Kept, unaffected, Kept},
	{"User.Hook.Signed", Kept, noDocument, Kept, unaffected, Kept},
	{"User.Hook.Reads", "the file has it, and apply leaves such a hook to an owner of the room", noDocument, Kept, unaffected, Kept},

	{"User.Account.Issuer", bySignIn, bySignIn, Kept, unaffected, Kept},
	{"User.Account.Client", bySignIn, bySignIn, Kept, unaffected, Kept},
	{"User.Account.Subject", bySignIn, bySignIn, Kept, unaffected, Kept},
	{"User.Account.Groups", bySignIn, bySignIn, Kept, unaffected, Kept},
	{"User.Account.SignedInAt", bySignIn, bySignIn, Kept, unaffected, Kept},
	{"User.Account.SeenAt", bySignIn, bySignIn, Kept, unaffected, Kept},
	{"User.Account.LacksAt", bySignIn, bySignIn, Kept, unaffected, Kept},
	{"User.Account.Until", bySignIn, bySignIn, Kept, unaffected, Kept},

	{"SSO.V", Kept, noDocument, Kept, unaffected, Kept},
	{"SSO.Issuer", Kept, noDocument, Kept, unaffected, Kept},
	{"SSO.Client", Kept, noDocument, Kept, unaffected, Kept},
	{"SSO.Lasts", Kept, noDocument, Kept, unaffected, Kept},
	{"SSO.SignIn", Kept, noDocument, Kept, unaffected, Kept},
	{"SSO.Groups", Kept, noDocument, Kept, unaffected, Kept},
	{"SSO.Claim", Kept, noDocument, Kept, unaffected, Kept},
	{"SSO.Scopes", Kept, noDocument, Kept, unaffected, Kept},
	{"SSO.Params", Kept, noDocument, Kept, unaffected, Kept},
	{"SSO.Redirect", Kept, noDocument, Kept, unaffected, Kept},
	{"SSO.ClientSecret", Kept, noDocument, Kept, unaffected, Kept}, // of a public client: GET /sso gives it to anybody
	{"SSO.CA", Kept, noDocument, Kept, unaffected, Kept},
	{"SSO.NoReplace", Kept, noDocument, Kept, unaffected, Kept},
	{"SSO.Previous", Kept, noDocument, Kept, unaffected, Kept},
	{"SSO.ChangedAt", history, history, Kept, unaffected, Kept},
	{"SSO.ChangedBy", history, history, Kept, unaffected, Kept},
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

// fieldNames returns the names that Fields must have.
func fieldNames() (names []string) {
	// Operations copy these as a whole. They look into every other struct of package bus.
	whole := map[reflect.Type]bool{reflect.TypeFor[bus.EncryptionKey](): true, reflect.TypeFor[bus.Consent](): true}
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
			case inner.Kind() == reflect.Struct && inner.PkgPath() == t.PkgPath() && !whole[inner]:
				walk(prefix+field.Name+".", inner)
			default:
				names = append(names, prefix+field.Name)
			}
		}
	}
	for _, record := range []any{bus.Room{}, bus.Membership{}, bus.User{}, bus.SSO{}} {
		t := reflect.TypeOf(record)
		walk(t.Name()+".", t)
	}
	return names
}
