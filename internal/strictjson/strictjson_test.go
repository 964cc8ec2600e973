package strictjson

import "testing"

func TestOnlyOneValueWithKnownFieldsIsAccepted(t *testing.T) {
	for text, good := range map[string]bool{`{"A":1}`: true, "{\"A\":1}\n": true, `{"A":1,"B":2}`: false, `{"A":1}{}`: false, `{"A":1}]`: false, `{"A":1`: false, ``: false} {
		var got struct{ A int }
		if err := Decode([]byte(text), &got); (err == nil) != good || good && got.A != 1 {
			t.Errorf("%q gave %+v and %v", text, got, err)
		}
	}
}
