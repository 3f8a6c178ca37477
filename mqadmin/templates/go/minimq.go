package main

// Message is what a filter can read. It is valid until keep returns.
type Message interface {
	// Body returns the decompressed body.
	Body() ([]byte, error)
	// Property returns a property of the message. The tag is "TAGS", and the keys are "KEYS".
	Property(name string) (value string, ok bool)
	// Parameter returns a value of `mqadmin filterAttach --param`.
	Parameter(name string) (value string, ok bool)
}

// Sample is a Message for tests.
type Sample struct {
	Text       string
	Properties map[string]string
	Parameters map[string]string
}

// Body implements Message.
func (s Sample) Body() ([]byte, error) {
	return []byte(s.Text), nil
}

// Property implements Message.
func (s Sample) Property(name string) (string, bool) {
	value, ok := s.Properties[name]
	return value, ok
}

// Parameter implements Message.
func (s Sample) Parameter(name string) (string, bool) {
	value, ok := s.Parameters[name]
	return value, ok
}

// The filter server never calls main. Prepare tables in init.
func main() {}
