package grantcheck

import (
	"cmp"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"unibus.internal/internal/jsapi"
	"unibus.internal/internal/wildcard"
)

// This file follows messages through an account: into streams, through mirrors, sources and transforms, and out by republishing.

type stage int

const (
	published stage = iota // on a core NATS subject
	external               // in a stream of another account or domain
	arriving               // in a stream, before its subject transform
	stored
)

type node struct {
	stage     stage
	stream    string
	apiPrefix string // of an external stream
}

// location is a set of subjects at one node.
type location struct {
	node
	subject   string
	certainty Verdict // that the messages in question are there
}

// link copies messages from one node to another.
type link struct {
	from, to  node
	src, dest template
	except    string // subjects that take another link instead
	certainty Verdict
}

// template is one side of a subject mapping. Wildcards with the same label stand for the same tokens on both sides.
type template struct {
	pattern string
	labels  map[int]string // by token index
}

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

var wildcardReference = regexp.MustCompile(`^(?:\$(\d+)|{{\s*[wW]ildcard\s*\(\s*(\d+)\s*\)\s*}})$`)

// destinationTemplate parses the destination of a transform. It treats any function other than wildcard as able to produce anything.
func destinationTemplate(dest string) (template, Verdict) {
	labels := map[int]string{}
	tokens := strings.Split(dest, ".")
	for i, token := range tokens {
		switch m := wildcardReference.FindStringSubmatch(token); {
		case m != nil:
			tokens[i], labels[i] = "*", m[1]+m[2]
		case token == ">":
			labels[i] = ">"
		case strings.Contains(token, "{{"):
			return template{strings.Join(append(tokens[:i], ">"), "."), labels}, Possibly
		}
	}
	return template{strings.Join(tokens, "."), labels}, Yes
}

// mapTo maps the part of subject that matches t. ok is false if there is none.
func (t template) mapTo(other template, subject string) (mapped string, ok bool) {
	both, ok := wildcard.Intersect(t.pattern, subject)
	if !ok {
		return "", false
	}
	in, out := strings.Split(both, "."), strings.Split(other.pattern, ".")
	values := map[string]string{}
	for i, token := range in {
		switch label := t.labels[i]; {
		case label == ">":
			values[label] = strings.Join(in[i:], ".")
		case label != "" && token != "*":
			values[label] = token
		}
	}
	for i, label := range other.labels {
		out[i] = cmp.Or(values[label], out[i])
	}
	return strings.Join(out, "."), true
}

func newLink(from, to node, t jsapi.Transform) link {
	src := sourceTemplate(cmp.Or(t.From, ">"))
	l := link{from: from, to: to, src: src, dest: src, certainty: Yes}
	if t.To != "" {
		l.dest, l.certainty = destinationTemplate(t.To)
	}
	return l
}

func (s stream) node() node { return node{stage: stored, stream: s.Name} }

// links returns the ways in which new messages enter the stream, and its republishing.
func (s stream) links() (links flow) {
	if s.Sealed {
		return nil
	}
	entrance := node{stage: arriving, stream: s.Name}
	for _, subject := range s.Subjects {
		links = append(links, newLink(node{}, entrance, jsapi.Transform{From: subject}))
		if s.AllowSchedules { // a scheduled message can target any other subject of the stream
			links = append(links, link{from: s.node(), to: s.node(), src: template{pattern: ">"}, dest: template{pattern: subject}, certainty: Possibly})
		}
	}
	for _, origin := range (jsapi.StreamConfig{Mirror: s.Mirror, Sources: s.Sources}).Origins() {
		from := node{stage: stored, stream: origin.Name}
		if origin.External != nil {
			from = node{external, origin.Name, origin.External.APIPrefix}
		}
		if len(origin.Transforms) == 0 {
			links = append(links, newLink(from, entrance, jsapi.Transform{From: origin.Filter}))
		}
		for _, t := range origin.Transforms {
			links = append(links, newLink(from, entrance, t))
		}
	}
	unchanged := newLink(entrance, s.node(), jsapi.Transform{})
	if s.Transform != nil {
		unchanged.except = cmp.Or(s.Transform.From, ">")
		links = append(links, newLink(entrance, s.node(), *s.Transform))
	}
	if s.Republish != nil {
		out := newLink(s.node(), node{}, s.Republish.Transform)
		out.certainty = min(out.certainty, sureIf(!s.Republish.HeadersOnly))
		links = append(links, out)
	}
	return append(links, unchanged)
}

type flow []link

func (f flow) reversed() flow {
	back := slices.Clone(f)
	for i, l := range f {
		back[i].from, back[i].to = l.to, l.from
		back[i].src, back[i].dest = l.dest, l.src
	}
	return back
}

// maxCrossings limits how often one link is followed exactly, because a cycle of transforms can produce ever longer subjects.
const maxCrossings = 64

// follow returns the starting locations, and all those that their messages reach.
func (f flow) follow(start ...location) []location {
	reached := slices.Clone(start)
	seen := map[location]bool{}
	crossings := make([]int, len(f))
	for i := 0; i < len(reached); i++ {
		at := reached[i]
		for n, l := range f {
			if l.from != at.node || (l.except != "" && wildcard.Covers(l.except, at.subject)) {
				continue
			}
			subject, ok := l.src.mapTo(l.dest, at.subject)
			if !ok {
				continue
			}
			next := location{l.to, subject, min(at.certainty, l.certainty)}
			if crossings[n]++; crossings[n] > maxCrossings {
				next = location{l.to, l.dest.pattern, Possibly}
			}
			if !seen[next] {
				seen[next] = true
				reached = append(reached, next)
			}
		}
	}
	return reached
}

// copiesOf follows messages that are already stored. Mirrors and sources copy these, but only new messages are republished.
func (f flow) copiesOf(held location) []location {
	return slices.DeleteFunc(slices.Clone(f), func(l link) bool { return l.to.stage == published }).follow(held)
}

// entrances returns where the messages at these locations can have been published, or have come into the account.
func (f flow) entrances(targets ...location) []location {
	return slices.DeleteFunc(f.reversed().follow(targets...), func(l location) bool { return l.stage != published && l.stage != external })
}
