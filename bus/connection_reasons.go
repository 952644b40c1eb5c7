package bus

// Explanation describes in words why a login was rejected or a connection was closed.
type Explanation struct {
	Summary string `json:"summary" doc:"A description of what happened."`
	Advice  string `json:"advice,omitempty" doc:"Advice on how to fix the problem."`
	Next    string `json:"next,omitempty" doc:"A command that may help to fix the problem."`
}
