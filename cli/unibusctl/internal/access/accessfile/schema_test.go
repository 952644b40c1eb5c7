package accessfile

import (
	"encoding/json"
	"os"
	"reflect"
	"testing"

	"github.com/google/jsonschema-go/jsonschema"

	"unibus.internal/bus"
)

// fieldHelp has what an editor shows for each field.
var fieldHelp = map[reflect.Type]map[string]string{
	reflect.TypeFor[File](): {
		"version":  "3 also describes queues, reusable invites, accounts and auditors. Older files never touch them.",
		"sso":      "Single sign-on. If it is missing, nothing about it changes.",
		"users":    "Users by handle.",
		"rooms":    "Rooms by name.",
		"accounts": "Who may use each application account.",
		"invites":  "Reusable invites, with which hosts enrol themselves.",
		"issuers":  "The platforms whose tokens workload logins accept, by name.",

		"installations": "Written by migrate plan: the NATS installations from which accounts have moved, by ID.",
	},
	reflect.TypeFor[Installation](): {
		"sources":  "By these, a later plan in this directory recognizes the installation.",
		"accounts": "Its accounts. They are not joined with accounts of the same names that others use.",
		"merge":    "Those of its accounts that it may share with users from elsewhere.",
		"left_out": "Public keys that must not log in. A machine with one is suspended, unless the file names it.",
	},
	reflect.TypeFor[User](): {
		"key":             "The public key, U... Without it, apply creates an invite.",
		"role":            "Default: member.",
		"status":          "Default: unchanged. A revoke cannot be undone.",
		"expires":         "A date or time, or never. Default: unchanged.",
		"budget":          "The factor of the user's quota. Default: 1.",
		"machine":         "The user is a host or a program.",
		"generate_key":    "With machine, in place of key: the machine gets a key that nobody holds, and logs in with login tokens.",
		"key_disabled":    "With machine: the key can't be used, so it logs in only with tokens or workload logins. Default: unchanged.",
		"default_account": "The application account that the user connects to when logging in with only their nkey.",
		"expires_after":   "How long an invited user's access lasts, such as 30d.",
		"workload_logins": "Which pods or jobs log in as this machine, by name.",
	},
	reflect.TypeFor[Issuer](): {
		"url":  "The claim iss of its tokens.",
		"keys": "A JSON Web Key Set: its file, from the directory of this one, or its text. Default: the nodes fetch the keys.",
		"ca":   "The CA with which the nodes fetch, in PEM. Default: those of the system.",
	},
	reflect.TypeFor[WorkloadLogin](): {
		"issuer":      "The name of the issuer.",
		"account":     "The application account to which it leads.",
		"claims":      "What each token must say, exactly. Name sub, or for GitHub repository_id, or for GitLab project_id.",
		"max_session": "A connection is closed within this time, such as 1h, and needs a valid token again.",
	},
	reflect.TypeFor[Room](): {
		"description":     "Default: unchanged.",
		"durable":         "The room stores its messages. This cannot be undone.",
		"encrypted":       "The room is end-to-end encrypted. This cannot change.",
		"retention":       "What a durable room stores. A missing limit stays as it is.",
		"grant_to":        "The room whose members get access when they ask.",
		"members":         "Members by handle.",
		"hooks":           "Webhooks and read tokens by name.",
		"queues":          "Work queues by name.",
		"restrict_queues": "Readers cannot join the queue groups of writers. Default: unchanged, and true for a new room.",
	},
	reflect.TypeFor[Retention](): {
		"max_bytes":    "A size, such as 64MiB.",
		"max_age":      "A duration, or unlimited.",
		"max_messages": "A number, or unlimited.",
		"min_age":      "A duration.",
		"purge_after":  "How long the messages stay once the room is archived, or never.",
		"state":        "A state room. This cannot change.",
		"jobs":         "A job room, which never drops an unfinished job. This cannot be undone.",
	},
	reflect.TypeFor[memberFields](): {
		"role":      "The role in the room.",
		"until":     "The date or time at which the role ends.",
		"then":      "The permanent role after that time.",
		"subscribe": "Patterns of the topics that the member may read. {handle} stands for their handle.",
		"publish":   "Patterns of the topics on which the member may publish.",
		"topics":    "all lifts the member's limits, and none allows no topic.",
	},
	reflect.TypeFor[Hook](): {
		"topic":    "Default: the hook's name.",
		"template": "The text of the template, not a path.",
		"signed":   "The sender signs its requests.",
		"reads":    "A read token, which an owner of the room creates.",
		"expect":   "A longer silence raises an alert, such as 26h.",
		"expires":  "A date or time, or never.",
	},
	reflect.TypeFor[Queue](): {
		"topics":      "The topics of its jobs. Default: NAME and NAME.>.",
		"max_deliver": "Deliveries after which a job becomes a dead letter, or unlimited. Default: 5.",
		"ack_wait":    "How long a worker may be silent. Default: 30s.",
		"max_pending": "Jobs in progress at once. Default: 1000.",
		"from":        "With now, a new queue skips the jobs that the room has stored. Default: start. A renamed queue must state it.",
	},
	reflect.TypeFor[Invite](): {
		"handles":         "The pattern of the hosts' handles, such as web-*.",
		"uses":            "How many hosts can join.",
		"reclaim_after":   "A rebuilt host gets the handle of one that has been absent for this long. Default: never.",
		"expire_absent":   "A host expires once it has been absent for this long. Default: never.",
		"expires":         "The date or time at which the access of its hosts ends.",
		"expires_after":   "How long the access of each host lasts, such as 30d.",
		"rooms":           "The role and the topics of each host, by room.",
		"accounts":        "The application accounts of each host.",
		"default_account": "The application account that a host connects to when logging in with only its nkey.",
		"token_lasts":     "How long a token that apply makes is valid. Default: 24h.",
	},
	reflect.TypeFor[Account](): {"users": "Grants by handle.", "groups": "Grants by group of the section sso."},
	reflect.TypeFor[grantFields](): {
		"access": "Leave it out if there are patterns. An owner has full access and manages the account's users, which a reusable invite " +
			"can't grant. Only read-only can be combined with subscriptions, deny rules and presets for reading.",
		"publish":   "NATS patterns for publishing.",
		"subscribe": "NATS patterns for subscribing. A queue group may follow a pattern after a space.",
		"expires":   "A date or time. Default: never.",

		"presets":       "The jobs that the user may do, such as read-bucket:carts. They may then do only these, and what the allow lists name.",
		"responses":     "COUNT/TIME, such as 1/2m: the user may respond to any subject that a caller names, and publish only what is allowed.",
		"private_inbox": "Replies arrive only below _INBOX.HANDLE, which programs must set as their inbox prefix. Default: true for a new grant with presets.",

		"max_connections": "The most connections of this user to the account. Not for groups and invites. Default: no limit.",

		"then": "The lesser grant that takes the place of this one when it expires. Not for groups and invites. Default: none.",
	},
	reflect.TypeFor[LaterGrant](): {
		"access":          "As above.",
		"publish":         "NATS patterns for publishing.",
		"subscribe":       "NATS patterns for subscribing.",
		"presets":         "As above.",
		"responses":       "As above.",
		"private_inbox":   "As above.",
		"expires":         "A later date or time. Default: never.",
		"max_connections": "Default: no limit.",
	},
	reflect.TypeFor[Patterns](): {"allow": "Default: all that is not denied.", "deny": "These overrule allow."},
	reflect.TypeFor[SSO](): {
		"issuer":        "The address of the identity provider, or none.",
		"client":        "The OIDC client ID of unibus.",
		"sign_in":       "How often people must sign in. Default: 7d.",
		"lasts":         "How long access lasts after a token refresh.",
		"groups":        "The rooms and roles of each group. Only people in these groups can sign in.",
		"auditors":      "The groups that give the role auditor.",
		"claim":         "Where an ID token has the groups. Default: groups.",
		"scopes":        "Separated by spaces.",
		"params":        "Further parameters of the provider's page, as in a query.",
		"redirect":      "Default: http://127.0.0.1/.",
		"client_secret": "Only one that the provider gives to public clients: everybody can read it.",
		"ca":            "The provider's CA in PEM. Default: those of the system.",
		"replace":       "People may replace a lost key by signing in. Default: true.",
		"previous":      "Earlier values of issuer and client.",
		"userinfo":      "Also read the groups from the userinfo endpoint.",
	},
	reflect.TypeFor[PreviousProvider](): {
		"issuer": "As it was.", "client": "As it was.", "same_provider": "People have the same subjects there as at the present one.",
	},
}

type schemaGenerator struct {
	*testing.T
	known map[reflect.Type]*jsonschema.Schema
}

func enumOf(values ...any) *jsonschema.Schema { return &jsonschema.Schema{Enum: values} }

func anyOf(schemas ...*jsonschema.Schema) *jsonschema.Schema {
	return &jsonschema.Schema{AnyOf: schemas}
}

// addEntry generates the schema of the struct T, which the schemas generated later then use. special
// replaces the schemas of some fields.
func addEntry[T any](g schemaGenerator, special map[string]*jsonschema.Schema) *jsonschema.Schema {
	s, err := jsonschema.For[T](&jsonschema.ForOptions{TypeSchemas: g.known})
	if err != nil {
		g.Fatal(err)
	}
	t := reflect.TypeFor[T]()
	for name, field := range s.Properties {
		if special[name] != nil {
			field = special[name].CloneSchemas()
			s.Properties[name] = field
		}
		if len(field.Types) == 2 && field.Types[0] == "null" { // Go allows nil here, but null in a file is a mistake
			field.Type = field.Types[1]
			field.Types = nil
		}
		if field.Description = fieldHelp[t][name]; field.Description == "" {
			g.Errorf("fieldHelp lacks %s of %s", name, t)
		}
	}
	g.known[t] = s
	return s
}

// allowEmpty lets an entry be a name with nothing after its colon.
func allowEmpty(s *jsonschema.Schema) {
	s.Type = ""
	s.Types = []string{"object", "null"}
}

func generateSchema(t *testing.T) *jsonschema.Schema {
	type fields = map[string]*jsonschema.Schema
	roomRole := enumOf(bus.Reader, bus.Writer, bus.Owner)
	mode := enumOf(ownerAccess, bus.AccountFull, readOnlyAccess, bus.AccountSubscribeOnly)
	count := anyOf(&jsonschema.Schema{Type: "integer"}, &jsonschema.Schema{Type: "string", Examples: []any{unlimited}})
	g := schemaGenerator{t, map[reflect.Type]*jsonschema.Schema{
		reflect.TypeFor[bus.Role]():        enumOf(bus.Member, bus.Auditor, bus.Admin),
		reflect.TypeFor[bus.Status]():      enumOf(bus.Active, bus.Suspended, bus.Revoked),
		reflect.TypeFor[bus.RoomRole]():    roomRole,
		reflect.TypeFor[bus.AccountMode](): mode,
	}}
	addEntry[Patterns](g, nil)
	addEntry[LaterGrant](g, nil)
	defaultAccount := fields{"default_account": {Type: "string", Pattern: `^[a-z][a-z0-9_-]{0,31}$`}}
	g.known[reflect.TypeFor[Grant]()] = anyOf(mode.CloneSchemas(), addEntry[grantFields](g, nil))
	g.known[reflect.TypeFor[Member]()] = anyOf(
		&jsonschema.Schema{Type: "string", Pattern: `^(invited as )?(reader|writer|owner)([ ,]|$)`, Examples: roomRole.Enum},
		addEntry[memberFields](g, fields{"role": roomRole, "then": roomRole, "topics": enumOf("all", "none")}),
	)
	addEntry[Retention](g, fields{"max_messages": count, "max_bytes": {Types: []string{"string", "integer"}}})
	allowEmpty(addEntry[Hook](g, nil))
	allowEmpty(addEntry[Queue](g, fields{"max_deliver": count, "from": enumOf("start", "now")}))
	room := addEntry[Room](g, nil)
	for _, s := range []*jsonschema.Schema{room, room.Properties["members"], room.Properties["hooks"], room.Properties["queues"]} {
		allowEmpty(s)
	}
	addEntry[Issuer](g, nil)
	addEntry[WorkloadLogin](g, fields{
		"claims": {Type: "object", AdditionalProperties: &jsonschema.Schema{Types: []string{"string", "integer", "boolean"}}},
	})
	allowEmpty(addEntry[User](g, defaultAccount))
	allowEmpty(addEntry[Account](g, nil))
	addEntry[Invite](g, defaultAccount)
	addEntry[Installation](g, nil)
	addEntry[PreviousProvider](g, nil)
	sso := addEntry[SSO](g, fields{"client": {Types: []string{"string", "integer"}}})
	allowEmpty(sso.Properties["groups"].AdditionalProperties)

	file := addEntry[File](g, fields{"version": enumOf(1, 2, Version3)})
	sentence := &jsonschema.Schema{Type: "string", Pattern: `^can(not)? +((publish|subscribe) +\S+( +\S+|( +queue +\S+)? +in +\S+)?|(read|write|delete)( +stream)? +\S+ +in +\S+)$`}
	byUser := &jsonschema.Schema{
		Type: "object", AdditionalProperties: anyOf(sentence, &jsonschema.Schema{Type: "array", Items: sentence.CloneSchemas()}),
	}
	file.Properties["tests"] = anyOf(byUser, &jsonschema.Schema{Type: "array", Items: byUser.CloneSchemas()})
	file.Properties["tests"].Description = testSyntax + ". If one fails, apply changes nothing."
	file.Schema = "http://json-schema.org/draft-07/schema#" // the draft that most editors know
	file.Title = "unibus access file"
	return file
}

// The schema that unibusctl prints is that of today's types. UNIBUS_UPDATE=1 writes it.
func TestSchemaIsCurrent(t *testing.T) {
	want, err := json.MarshalIndent(generateSchema(t), "", "  ")
	if err != nil {
		t.Fatal(err)
	}
	want = append(want, '\n')
	if os.Getenv("UNIBUS_UPDATE") != "" {
		if err := os.WriteFile("schema.json", want, 0o600); err != nil {
			t.Fatal(err)
		}
	} else if string(want) != schema {
		t.Error("schema.json is outdated: run this test with UNIBUS_UPDATE=1")
	}
}
