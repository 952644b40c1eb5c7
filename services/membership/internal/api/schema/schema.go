package schema

import (
	"cmp"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/apibody"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/record"
)

// Schema is one JSON Schema (2020-12) of the OpenAPI document. Request validation uses the same values, so it always
// matches the documentation.
type Schema struct {
	Ref         string             `json:"$ref,omitempty"`
	Type        any                `json:"type,omitempty"` // a string, or a list with "null"
	Format      string             `json:"format,omitempty"`
	Pattern     string             `json:"pattern,omitempty"`
	Enum        []any              `json:"enum,omitempty"`
	Minimum     *int64             `json:"minimum,omitempty"`
	Maximum     *int64             `json:"maximum,omitempty"`
	MaxLength   *int64             `json:"maxLength,omitempty"`
	MaxItems    *int64             `json:"maxItems,omitempty"`
	Encoding    string             `json:"contentEncoding,omitempty"`
	Default     any                `json:"default,omitempty"`
	Description string             `json:"description,omitempty"`
	Items       *Schema            `json:"items,omitempty"`
	AnyOf       []*Schema          `json:"anyOf,omitempty"`
	Properties  map[string]*Schema `json:"properties,omitempty"`
	Required    []string           `json:"required,omitempty"`
	Additional  *bool              `json:"additionalProperties,omitempty"`

	pattern  *regexp.Regexp
	nullable bool
}

// kind returns the schema's JSON type, ignoring the "null" alternative of a nullable type.
func (s *Schema) kind() string {
	switch t := s.Type.(type) {
	case string:
		return t
	case []string:
		return t[0]
	}
	return ""
}

func stringSchema(pattern, description string) Schema {
	return Schema{Type: "string", Pattern: pattern, Description: description}
}

// Enum returns the schema of a string that must be one of values.
func Enum[T ~string](description string, values ...T) Schema {
	s := Schema{Type: "string", Description: description}
	for _, v := range values {
		s.Enum = append(s.Enum, string(v))
	}
	return s
}

const maxTextLength = 1024 // limit of a free text; the handler may have a stricter one

// scalarSchemas has the schemas of types without fields or items.
var scalarSchemas = map[reflect.Type]Schema{
	reflect.TypeFor[bus.UserKey]():          stringSchema(`^[0-9a-f]{64}$`, "The Ed25519 public key that identifies a user, in hex."),
	reflect.TypeFor[bus.Handle]():           stringSchema(`^[a-z][a-z0-9_-]{0,31}$`, "A username."),
	reflect.TypeFor[bus.RoomID]():           stringSchema(`^[a-z0-9][a-z0-9-]{0,31}$`, "The ID of a room (a members-only message channel)."),
	reflect.TypeFor[bus.HookName]():         stringSchema(`^[a-z0-9][a-z0-9_-]{0,31}$`, "The name of a webhook (which publishes to a room) or a forwarder (which relays a room's messages). It is unique within the room."),
	reflect.TypeFor[apibody.UserName]():     stringSchema(`^([a-z][a-z0-9_-]{0,31}|[0-9a-f]{64}|U[A-Z2-7]{55})$`, "A user, identified by username, hex public key or nkey."),
	reflect.TypeFor[TopicFilter]():          stringSchema(`^(([A-Za-z0-9_-]{1,64}|\*)\.){0,15}([A-Za-z0-9_-]{1,64}|\*|>)$`, "Only include this topic. You can use the wildcards * and >."),
	reflect.TypeFor[apibody.PublicKey]():    stringSchema(`^([0-9a-f]{64}|U[A-Z2-7]{55})$`, "An Ed25519 public key, in hex or as an nkey."),
	reflect.TypeFor[NKeyList]():             stringSchema(`^[A-Z2-7]{56}(,[A-Z2-7]{56})*$`, "A comma-separated list of public nkeys."),
	reflect.TypeFor[bus.Role]():             Enum("A user's role in the cluster.", bus.Member, bus.Admin, bus.Auditor),
	reflect.TypeFor[bus.Status]():           Enum("", bus.Active, bus.Suspended, bus.Revoked),
	reflect.TypeFor[bus.RoomRole]():         Enum("A member's role in a room.", bus.Reader, bus.Writer, bus.Owner),
	reflect.TypeFor[bus.RoomStatus]():       Enum("", bus.RoomActive, bus.RoomArchived),
	reflect.TypeFor[bus.MembershipStatus](): Enum("", bus.Present, bus.Removed, bus.Invited, bus.Declined),
	reflect.TypeFor[bus.InviteStatus]():     Enum("", bus.InviteOpen, bus.InviteUsed, bus.InviteWithdrawn),
	reflect.TypeFor[bus.RekeyCause](): Enum("", bus.RekeyFirst, bus.RekeyIncomplete, bus.RekeyDeparted,
		bus.RekeyReturned, bus.RekeyDemoted, bus.RekeyNewKey, bus.RekeyOld),
	reflect.TypeFor[bus.NodeStatus](): Enum("", bus.NodeServing, bus.NodeUnavailable, bus.NodeOutOfService, bus.NodeUnresponsive),
	reflect.TypeFor[bus.AuditKind](): Enum("", bus.AuditAttempt, bus.AuditOutcome, bus.AuditDenial,
		bus.AuditConnect, bus.AuditNode),
	reflect.TypeFor[bus.Code](): Enum("", bus.Invalid, bus.Unauthenticated, bus.Forbidden,
		bus.NotFound, bus.Conflict, bus.Unavailable, bus.Internal),
	reflect.TypeFor[bus.BlobName]():   stringSchema(protocol.BlobNamePattern, "A file name."),
	reflect.TypeFor[WildcardETag]():   stringSchema(`^\*$`, ""),
	reflect.TypeFor[BlobTag]():        stringSchema(`^"[0-9a-f]{64}"$`, ""),
	reflect.TypeFor[RevisionTag]():    stringSchema(`^("[1-9][0-9]{0,17}"|\*)$`, "The ETag that you last read. The request fails if the record has changed since."),
	reflect.TypeFor[InviteID]():       stringSchema(`^[0-9a-f]{16}$`, "The invite's ID."),
	reflect.TypeFor[LoginTokenID]():   stringSchema(`^[0-9a-f]{16}$`, "The login token's ID."),
	reflect.TypeFor[bus.AppAccount](): stringSchema(`^[a-z][a-z0-9_-]{0,31}$`, "The name of an application account (a NATS account for your applications)."),
	reflect.TypeFor[bus.IssuerName](): stringSchema(`^[a-z][a-z0-9_-]{0,31}$`, "The name of a token issuer: a trusted platform, such as Kubernetes, whose tokens can be used to log in."),
	reflect.TypeFor[WorkloadName]():   stringSchema(`^[a-z][a-z0-9_-]{0,31}$`, "The name of a workload login, which is unique for its machine user."),
	reflect.TypeFor[bus.PlanAction](): Enum("What the change does.", bus.PlanAddUser, bus.PlanPatchUser, bus.PlanSuspendUser,
		bus.PlanResumeUser, bus.PlanRevokeUser, bus.PlanCreateRoom, bus.PlanAdmitMember, bus.PlanRemoveMember, bus.PlanGrantAccount,
		bus.PlanRevokeAccount, bus.PlanSetSSO),
	reflect.TypeFor[bus.ShareKind]():       Enum("", bus.ShareSubjects, bus.ShareService, bus.ShareConsumer),
	reflect.TypeFor[bus.AccountMode]():     Enum("", bus.AccountFull, bus.AccountSubscribeOnly, bus.AccountPatterns),
	reflect.TypeFor[NodeName]():            stringSchema(`^[a-z][a-z0-9-]{0,31}$`, "A node's name, such as n1."),
	reflect.TypeFor[AuditActionPattern]():  stringSchema(`^[a-z][a-z._-]{0,62}\*?$`, "An audit log action, such as user.add."),
	reflect.TypeFor[AuditActor]():          stringSchema(`^([a-z][a-z0-9_-]{0,31}|[0-9a-f]{64}|U[A-Z2-7]{55})$`, ""),
	reflect.TypeFor[AuditResult]():         Enum("", protocol.AuditResults()...),
	reflect.TypeFor[apibody.InviteToken](): stringSchema(`^[A-Za-z0-9_-]{1,256}$`, ""),
	reflect.TypeFor[time.Time]():           {Type: "string", Format: "date-time"},
	reflect.TypeFor[apibody.PatchTime]():   {Type: []string{"string", "null"}, Format: "date-time", nullable: true},
	reflect.TypeFor[[]byte]():              {Type: "string", Encoding: "base64"},
}

// scalarSchema returns the schema of a type without fields or items. It returns false for any other type.
func scalarSchema(t reflect.Type) (Schema, bool) {
	if s, ok := scalarSchemas[t]; ok {
		return s, true
	}
	switch t.Kind() {
	case reflect.String:
		return Schema{Type: "string", MaxLength: new(int64(maxTextLength))}, true
	case reflect.Bool:
		return Schema{Type: "boolean"}, true
	case reflect.Int, reflect.Int64:
		return Schema{Type: "integer"}, true
	case reflect.Uint64:
		return Schema{Type: "integer", Minimum: new(int64(0))}, true
	case reflect.Float64: // only in responses
		return Schema{Type: "number"}, true
	}
	return Schema{}, false
}

// Builder builds JSON schemas from Go types. With forRequest set, it builds request schemas: they have no
// references, allow no additional properties, and treat a pointer as an optional field. Otherwise it builds response
// schemas, in which a pointer is a nullable field, and collects the schemas of named structs in components.
type Builder struct {
	forRequest bool
	Components map[string]*Schema
}

// NewResponseBuilder returns a Builder for responses.
func NewResponseBuilder() *Builder { return &Builder{Components: map[string]*Schema{}} }

// For returns the JSON schema of type t. In a response schema, a named struct is added to b.components and
// returned as a reference. For panics if t is unsupported.
func (b *Builder) For(t reflect.Type) *Schema {
	if t.Kind() == reflect.Pointer {
		s := b.For(t.Elem())
		switch {
		case b.forRequest: // in a request, a pointer makes the field optional instead of nullable
			return s
		case s.Ref != "":
			return &Schema{AnyOf: []*Schema{s, {Type: "null"}}}
		}
		s.Type = []string{s.kind(), "null"}
		s.nullable = true
		return s
	}

	if s, ok := scalarSchema(t); ok {
		if !b.forRequest && s.MaxLength != nil {
			s.MaxLength = nil // the limit is only for requests
		}

		// Responses can contain two placeholder values for older clients, which aren't valid in requests.
		if !b.forRequest && t == reflect.TypeFor[bus.RoomRole]() {
			s.Enum = append(slices.Clip(s.Enum), string(bus.LimitedRole))
		}
		if !b.forRequest && t == reflect.TypeFor[bus.AccountMode]() {
			s.Enum = append(slices.Clip(s.Enum), string(bus.AccountExtended))
		}

		if s.Pattern != "" {
			s.pattern = regexp.MustCompile(s.Pattern)
		}
		return &s
	}

	switch t.Kind() {
	case reflect.Slice:
		s := &Schema{Type: "array", Items: b.For(t.Elem())}
		if b.forRequest {
			s.MaxItems = new(int64(maxListItems))
		}
		return s
	case reflect.Struct:
		if b.forRequest || t.Name() == "" {
			return b.objectSchema(t)
		}
		name := Name(t)
		if _, ok := b.Components[name]; !ok {
			b.Components[name] = &Schema{} // stops the recursion for a type that contains itself
			b.Components[name] = b.objectSchema(t)
		}
		return &Schema{Ref: "#/components/schemas/" + name}
	}
	panic(fmt.Sprintf("no schema for %s", t)) // a mistake in the route table, found at startup
}

// releasedSchemaNames maps the names of renamed Go types to their original schema names. Schema names must not change,
// because generated clients name their classes after them.
var releasedSchemaNames = map[string]string{
	"BatchResponse": "BatchAnswer", "BatchResponses": "BatchAnswers", "QuotaUsage": "Share",
}

// Name returns the name of struct type t in the OpenAPI document.
func Name(t reflect.Type) string {
	name := strings.ToUpper(t.Name()[:1]) + t.Name()[1:]
	if released, ok := releasedSchemaNames[name]; ok {
		return released
	}
	return name
}

// maxListItems limits every list in a request.
const maxListItems = record.MaxRoomsPerUser

// objectSchema returns the JSON schema of struct type t, with a property for each field that has a JSON name.
func (b *Builder) objectSchema(t reflect.Type) *Schema {
	s := &Schema{Type: "object", Properties: map[string]*Schema{}}
	if b.forRequest {
		s.Additional = new(false) // additionalProperties: a request may have no unknown fields
	}

	for _, f := range reflect.VisibleFields(t) {
		name, options, _ := strings.Cut(f.Tag.Get("json"), ",")
		if f.Anonymous || name == "" || name == "-" { // VisibleFields lists an embedded struct's fields separately
			continue
		}

		property := b.For(f.Type)
		property.Description = cmp.Or(commonFieldDescriptions[name], property.Description)
		applyTags(property, f.Tag)
		s.Properties[name] = property

		mayBeAbsent := f.Type.Kind() == reflect.Pointer || f.Type == reflect.TypeFor[apibody.PatchTime]()
		isOptional := strings.Contains(options, "omit") || (b.forRequest && mayBeAbsent)
		if !isOptional {
			s.Required = append(s.Required, name)
		}
	}
	return s
}

// applyTags copies a struct field's doc, default, enum and limit tags into its schema.
func applyTags(s *Schema, tag reflect.StructTag) {
	if description := tag.Get("doc"); description != "" {
		s.Description = description
	}

	setLimit := func(name string, into **int64) {
		if n, err := strconv.ParseInt(tag.Get(name), 10, 64); err == nil {
			*into = &n
		}
	}
	setLimit("minimum", &s.Minimum)
	setLimit("maximum", &s.Maximum)
	setLimit("maxLength", &s.MaxLength)
	setLimit("maxItems", &s.MaxItems)

	if defaultValue := tag.Get("default"); defaultValue != "" {
		if n, err := strconv.ParseInt(defaultValue, 10, 64); err == nil {
			s.Default = n
		} else {
			s.Default = defaultValue
		}
	}
	if e := tag.Get("enum"); e != "" {
		s.Enum = nil
		for v := range strings.SplitSeq(e, ",") {
			s.Enum = append(s.Enum, v)
		}
	}
}

// commonFieldDescriptions describes the fields whose JSON name means the same in many types. A doc tag takes precedence.
var commonFieldDescriptions = map[string]string{
	"already": "True if nothing needed to change.",
	"changed_by": "The public nkey of the admin who made the last change, or 'direct' if an operator bypassed this API " +
		"with the cluster's emergency key.",
	"created_by": "The creator's public nkey, or 'direct' if an operator bypassed this API with the cluster's " +
		"emergency key.",
	"machine":  "True if the user is a host or application rather than a person.",
	"nkey":     "The user's public key, in NATS nkey format.",
	"revision": "The version number of the stored record, which increases whenever the record changes.",
	"v":        "The version of the format in which unibus stores this record. Clients can ignore it.",
}
