package grantcheck

import (
	"cmp"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"unibus.internal/bus/wire/wildcard"
	"unibus.internal/internal/natsd/jsapi"
)

// This file traces messages through an account: into streams, through mirrors, sources and transforms, and out by
// republishing.

// stage is how far a message has come on its way through an account.
type stage int

const (
	published stage = iota // on a core NATS subject
	external               // in a stream of another account or domain
	arriving               // in a stream, before its subject transform
	stored                 // in a stream, after its subject transform
)

// vertex is a point in the graph of message flows. The zero value stands for the core NATS subjects.
type vertex struct {
	stage     stage
	stream    string
	apiPrefix string // of an external stream
}

// location is a set of subjects at one vertex.
type location struct {
	vertex
	subject   string
	certainty Verdict // how certain it is that the messages in question are there
}

// link copies messages from one vertex to another.
type link struct {
	from, to  vertex
	src, dest template
	except    string // subjects that take another link instead
	certainty Verdict
}

// template is one side of a subject mapping. Wildcards with the same label stand for the same tokens on both sides.
type template struct {
	pattern string
	labels  map[int]string // by token index
}

// sourceTemplate parses the source pattern of a subject mapping. It labels each * with its number, counting from 1, and
// > with ">".
func sourceTemplate(pattern string) template {
	t := template{pattern, map[int]string{}}
	for i, token := range strings.Split(pattern, ".") {
		switch token {
		case "*":
			t.labels[i] = strconv.Itoa(len(t.labels) + 1)
		case ">":
			t.labels[i] = ">"
		}
	}
	return t
}

// wildcardReference matches the tokens $N and {{wildcard(N)}} in the destination of a transform.
var wildcardReference = regexp.MustCompile(`^(?:\$(\d+)|{{\s*[wW]ildcard\s*\(\s*(\d+)\s*\)\s*}})$`)

// destinationTemplate parses the destination of a subject transform. $N and {{wildcard(N)}} become a * that is labeled
// N. The verdict is Yes if the template is exact. It is Possibly if dest calls any other mapping function, which is
// treated as able to produce anything.
func destinationTemplate(dest string) (template, Verdict) {
	labels := map[int]string{}
	tokens := strings.Split(dest, ".")
	for i, token := range tokens {
		switch match := wildcardReference.FindStringSubmatch(token); {
		case match != nil:
			tokens[i], labels[i] = "*", match[1]+match[2] // only one of the two groups is set
		case token == ">":
			labels[i] = ">"
		case strings.Contains(token, "{{"):
			return template{strings.Join(append(tokens[:i], ">"), "."), labels}, Possibly // the rest of the subject can be anything
		}
	}
	return template{strings.Join(tokens, "."), labels}, Yes
}

// mapTo maps subject from template t to template dest, as a NATS subject transform does. subject may contain wildcards,
// so only the subjects that match both it and t are mapped. ok is false if there are none.
func (t template) mapTo(dest template, subject string) (mapped string, ok bool) {
	overlap, ok := wildcard.Intersect(t.pattern, subject)
	if !ok {
		return "", false
	}

	// Record what each wildcard of t has matched. A wildcard's label, such as "1" or ">", is the name by which dest
	// refers to it.
	srcTokens, destTokens := strings.Split(overlap, "."), strings.Split(dest.pattern, ".")
	valueByLabel := map[string]string{}
	for i, token := range srcTokens {
		switch label := t.labels[i]; {
		case label == ">":
			valueByLabel[label] = strings.Join(srcTokens[i:], ".")
		case label != "" && token != "*":
			valueByLabel[label] = token
		}
	}

	// Substitute those tokens into dest. A wildcard without a value stays a wildcard.
	for i, label := range dest.labels {
		destTokens[i] = cmp.Or(valueByLabel[label], destTokens[i])
	}
	return strings.Join(destTokens, "."), true
}

// newLink returns a link that applies the subject transform t. An empty t.From matches every subject, and an empty t.To
// leaves subjects unchanged.
func newLink(from, to vertex, t jsapi.Transform) link {
	src := sourceTemplate(cmp.Or(t.From, ">"))
	l := link{from: from, to: to, src: src, dest: src, certainty: Yes}
	if t.To != "" {
		l.dest, l.certainty = destinationTemplate(t.To)
	}
	return l
}

func (s stream) storedVertex() vertex { return vertex{stage: stored, stream: s.Name} }

// links describes how messages flow through the stream, as edges of a graph. The graph has one vertex for core NATS,
// which is vertex{}, and two for each stream: its inlet, and its stored messages. A typical path is core NATS -> inlet
// -> stored -> core NATS.
//
// Each link says which subjects take it, how they are renamed, and whether that is certain or only possible. A sealed
// stream has no links.
func (s stream) links() (links flow) {
	if s.Sealed {
		return nil
	}

	// Core NATS -> inlet, for each subject that the stream captures.
	inlet := vertex{stage: arriving, stream: s.Name}
	for _, subject := range s.Subjects {
		links = append(links, newLink(vertex{}, inlet, jsapi.Transform{From: subject}))
		if s.AllowSchedules {
			// Stored -> stored: any stored message may be a schedule, which produces messages on this subject.
			links = append(links, link{from: s.storedVertex(), to: s.storedVertex(), src: template{pattern: ">"}, dest: template{pattern: subject}, certainty: Possibly})
		}
	}

	// Origin -> inlet, for each stream that this one mirrors or sources.
	for _, origin := range s.origins() {
		from := vertex{stage: stored, stream: origin.Name}
		if origin.External != nil {
			from = vertex{external, origin.Name, origin.External.APIPrefix} // {stage, stream, API prefix}: in another account or domain
		}
		if len(origin.Transforms) == 0 {
			links = append(links, newLink(from, inlet, jsapi.Transform{From: origin.Filter}))
		}
		for _, t := range origin.Transforms {
			links = append(links, newLink(from, inlet, t))
		}
	}

	// Inlet -> stored. Messages that match the stream's subject transform are renamed, and all others pass unchanged.
	unchanged := newLink(inlet, s.storedVertex(), jsapi.Transform{})
	if s.Transform != nil {
		unchanged.except = cmp.Or(s.Transform.From, ">")
		links = append(links, newLink(inlet, s.storedVertex(), *s.Transform))
	}

	// Stored -> core NATS, if the stream republishes its messages.
	if s.Republish != nil {
		republishLink := newLink(s.storedVertex(), vertex{}, s.Republish.Transform)

		// If only the headers are republished, lower the certainty to Possibly.
		republishLink.certainty = min(republishLink.certainty, yesOrPossibly(!s.Republish.HeadersOnly))
		links = append(links, republishLink)
	}
	return append(links, unchanged)
}

// flow is the graph of the ways in which messages move through an account.
type flow []link

// reversed returns a copy of f in which every link points the other way.
func (f flow) reversed() flow {
	reversedLinks := slices.Clone(f)
	for i, l := range f {
		reversedLinks[i].from, reversedLinks[i].to = l.to, l.from
		reversedLinks[i].src, reversedLinks[i].dest = l.dest, l.src
	}
	return reversedLinks
}

// maxCrossings limits how often one link is followed exactly, because a cycle of transforms can produce ever longer subjects.
const maxCrossings = 64

// reachableFrom returns the start locations, and every location that their messages can reach through the links of f. A
// location is a set of subjects at one point of the message flow, such as a stream.
func (f flow) reachableFrom(start ...location) []location {
	reached := slices.Clone(start)
	seen := map[location]bool{}
	crossings := make([]int, len(f)) // how often each link has been followed

	// Search breadth-first, with reached as the queue.
	for i := 0; i < len(reached); i++ {
		current := reached[i]
		for linkIndex, edge := range f {
			// Skip a link that starts elsewhere, or that excludes these subjects.
			if edge.from != current.vertex || (edge.except != "" && wildcard.Covers(edge.except, current.subject)) {
				continue
			}
			subject, ok := edge.src.mapTo(edge.dest, current.subject)
			if !ok {
				continue
			}

			// A path is only as certain as its least certain link.
			next := location{edge.to, subject, min(current.certainty, edge.certainty)}
			crossings[linkIndex]++
			if crossings[linkIndex] > maxCrossings {
				// A cycle of transforms can produce ever longer subjects, so settle for the link's whole destination
				// pattern.
				next = location{edge.to, edge.dest.pattern, Possibly}
			}
			if !seen[next] {
				seen[next] = true
				reached = append(reached, next)
			}
		}
	}
	return reached
}

// copiesOf returns the location of some stored messages, and the locations to which they are copied. Mirrors and
// sources copy stored messages, but only new messages are republished.
func (f flow) copiesOf(origin location) []location {
	return slices.DeleteFunc(slices.Clone(f), func(l link) bool { return l.to.stage == published }).reachableFrom(origin)
}

// entryPoints returns where the messages at the targets may have been published, or may have come in from another
// account or domain.
func (f flow) entryPoints(targets ...location) []location {
	return slices.DeleteFunc(f.reversed().reachableFrom(targets...),
		func(l location) bool { return l.stage != published && l.stage != external })
}
