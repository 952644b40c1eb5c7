// Package accessplan compares an access file with the state of a cluster, and plans the steps that make the cluster
// match. It also exports a state as a file. A file describes either the whole cluster, or, as an account file, the users
// of one application account.
//
// It does no I/O itself. The caller reads the State, answers the previews through Options.Preview, and runs the steps.
// The planner chooses the requests and their order, and the preview says what they do to each user.
package accessplan
