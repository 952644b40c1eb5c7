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
	unaffected Fate = "the operation does not copy this kind of record"
)

// Field is a field of a stored record, and its fate in each operation that copies records.
type Field struct {
	Name string // path from the record's type, such as Room.Retention.MaxBytes

	Export  Fate // access export, then apply where the record is missing
	Import  Fate // unibusctl import
	Restore Fate // backup, then restore: whole, with --merge, and with --room
	Move    Fate // room move
}

// Fields classifies every field of the records about access. A new field needs a row here, and a value in
// NewSamples. TestFieldsSurvive in test/operate then sends it through each operation that keeps it.
var Fields = []Field{
	// name, export, import, restore, move
	{"Room.V", Kept, Kept, Kept, internal},
	{"Room.ID", Kept, Kept, Kept, ownSetting},
	{"Room.Status", Kept, Kept, Kept, ownSetting},
	{"Room.Durable", Kept, Kept, Kept, ownSetting},
	{"Room.Encrypted", Kept, Kept, Kept, ownSetting},
	{"Room.Description", Kept, Kept, Kept, Kept},
	{"Room.Creator", history, Kept, Kept, history},
	{"Room.CreatedAt", history, history, Kept, history},
	{"Room.ArchivedAt", ended, history, Kept, history},
	{"Room.Retention.MinAgeSeconds", Kept, noDocument, Kept, ownSetting},
	{"Room.Retention.MaxAgeSeconds", Kept, noDocument, Kept, ownSetting},
	{"Room.Retention.MaxBytes", Kept, noDocument, Kept, ownSetting},
	{"Room.Retention.MaxMessages", Kept, noDocument, Kept, ownSetting},
	{"Room.Retention.ArchivedSeconds", Kept, noDocument, Kept, ownSetting},
	{"Room.Purged", ended, internal, Kept, internal},
	{"Room.Returns", ended, internal, Kept, internal},
	{"Room.Hidden", internal, internal, Kept, internal},
	{"Room.Payer", history, history, Kept, history},
	{"Room.Unerased", internal, internal, Kept, internal},
	{"Room.Begun", internal, internal, Kept, internal},
	{"Room.GrantTo", Kept, noDocument, Kept, ownSetting},
	{"Room.DurableSince", history, history, Kept, history},
	{"Room.ReservedQueue", internal, internal, Kept, internal},
	{"Room.RestrictQueues", Kept, Kept, Kept, ownSetting},
	{"Room.Holds", internal, internal, Kept, internal},

	{"Membership.V", Kept, Kept, Kept, Kept},
	{"Membership.Room", Kept, Kept, Kept, ownSetting},
	{"Membership.User", Kept, Kept, Kept, Kept},
	{"Membership.Role", Kept, Kept, Kept, Kept},
	{"Membership.Status", Kept, Kept, Kept, Kept},
	{"Membership.AddedAt", history, history, Kept, history},
	{"Membership.AddedBy", history, history, Kept, history},
	{"Membership.RemovedAt", ended, ended, Kept, ended},
	{"Membership.RemovedBy", ended, ended, Kept, ended},
	{"Membership.ExpiresAt", Kept, noDocument, Kept, Kept},
	{"Membership.Afterwards", Kept, noDocument, Kept, Kept},
	{"Membership.Answers", history, history, Kept, history},
	{"Membership.Through", noAccess, noAccess, Kept, noAccess},
	{"Membership.Adds", history, history, Kept, history},
	{"Membership.Admission", personal, personal, Kept, personal},

	{"User.V", Kept, Kept, Kept, unaffected},
	{"User.Key", Kept, Kept, Kept, unaffected},
	{"User.Handle", Kept, Kept, Kept, unaffected},
	{"User.Role", Kept, Kept, Kept, unaffected},
	{"User.Status", Kept, Kept, Kept, unaffected},
	{"User.ExpiresAt", Kept, Kept, Kept, unaffected},
	{"User.CreatedAt", history, history, Kept, unaffected},
	{"User.CreatedBy", history, history, Kept, unaffected},
	{"User.RevokedAt", ended, history, Kept, unaffected},
	{"User.InterruptedAt", history, history, Kept, unaffected},
	{"User.EncryptionKey", personal, personal, Kept, unaffected},
	{"User.Budget", Kept, noDocument, Kept, unaffected},
	{"User.Consent", personal, personal, Kept, unaffected},
	{"User.Asks", personal, personal, Kept, unaffected},
	{"User.RotatedTo", ended, history, Kept, unaffected},
	{"User.Rotates", history, history, Kept, unaffected},
	{"User.Becomes", internal, internal, Kept, unaffected},

	{"User.Hook.Room", Kept, noDocument, Kept, unaffected},
	{"User.Hook.Name", Kept, noDocument, Kept, unaffected},
	{"User.Hook.Topic", Kept, noDocument, Kept, unaffected},
	{"User.Hook.Template", Kept, noDocument, Kept, unaffected},
	{"User.Hook.Secrets", Secret, noDocument, Kept, unaffected},
	{"User.Hook.Signed", Kept, noDocument, Kept, unaffected},
	{"User.Hook.Reads", "the file has it, and apply leaves such a hook to an owner of the room", noDocument, Kept, unaffected},

	{"User.Account.Issuer", bySignIn, bySignIn, Kept, unaffected},
	{"User.Account.Client", bySignIn, bySignIn, Kept, unaffected},
	{"User.Account.Subject", bySignIn, bySignIn, Kept, unaffected},
	{"User.Account.Groups", bySignIn, bySignIn, Kept, unaffected},
	{"User.Account.SignedInAt", bySignIn, bySignIn, Kept, unaffected},
	{"User.Account.SeenAt", bySignIn, bySignIn, Kept, unaffected},
	{"User.Account.LacksAt", bySignIn, bySignIn, Kept, unaffected},
	{"User.Account.Until", bySignIn, bySignIn, Kept, unaffected},

	{"SSO.V", Kept, noDocument, Kept, unaffected},
	{"SSO.Issuer", Kept, noDocument, Kept, unaffected},
	{"SSO.Client", Kept, noDocument, Kept, unaffected},
	{"SSO.Lasts", Kept, noDocument, Kept, unaffected},
	{"SSO.SignIn", Kept, noDocument, Kept, unaffected},
	{"SSO.Groups", Kept, noDocument, Kept, unaffected},
	{"SSO.Claim", Kept, noDocument, Kept, unaffected},
	{"SSO.Scopes", Kept, noDocument, Kept, unaffected},
	{"SSO.Params", Kept, noDocument, Kept, unaffected},
	{"SSO.Redirect", Kept, noDocument, Kept, unaffected},
	{"SSO.ClientSecret", Kept, noDocument, Kept, unaffected}, // of a public client: GET /sso gives it to anybody
	{"SSO.CA", Kept, noDocument, Kept, unaffected},
	{"SSO.NoReplace", Kept, noDocument, Kept, unaffected},
	{"SSO.ChangedAt", history, history, Kept, unaffected},
	{"SSO.ChangedBy", history, history, Kept, unaffected},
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
