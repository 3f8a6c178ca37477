package main

import "testing"

func TestKeepsBigOrdersOfOneRegion(t *testing.T) {
	for _, test := range []struct {
		message Sample
		want    bool
	}{
		{Sample{Text: `{"region": "EU", "price": 250}`}, true},
		{Sample{Text: `{"region": "EU", "price": 99.5}`}, false},
		{Sample{Text: `{"region": "EU", "price": 99.5}`, Parameters: map[string]string{"least": "50"}}, true},
		{Sample{Text: `{"region": "US", "price": 250}`}, false},
	} {
		if got, err := keep(test.message); got != test.want || err != nil {
			t.Errorf("keep(%v) = %v, %v; want %v", test.message, got, err, test.want)
		}
	}
}

func TestFailsWithoutJSON(t *testing.T) {
	if _, err := keep(Sample{Text: "<order/>"}); err == nil {
		t.Error("got no error")
	}
}
