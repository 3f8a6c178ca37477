//! White-list entries against the recorded results.

use super::*;

#[test]
fn addresses_match_as_recorded_but_for_the_differences_that_the_module_names() {
    let mut rows = 0;
    for row in golden("acl-remote-address.tsv") {
        let [pattern, address, expected] = row.as_slice() else {
            panic!("{row:?}")
        };
        let address: IpAddr = text(address).parse().unwrap();
        let found = AddressList::parse(text(pattern)).map(|list| list.matches(address));
        // The two deliberate differences from RocketMQ: `::` stands for all missing zero groups, and the parts after a
        // `*` are checked too.
        let matches_only_here =
            text(pattern) == "2001:db8::1-5" && text("2001:db8:0:0:0:0:0:3").parse() == Ok(address);
        let matches_only_in_rocketmq =
            text(pattern) == "127.*.0.1" && !address.to_string().ends_with(".0.1");
        match expected.as_str() {
            "true" => assert_eq!(found, Ok(!matches_only_in_rocketmq), "{row:?}"),
            "false" => assert_eq!(found, Ok(matches_only_here), "{row:?}"),
            error => assert!(error.contains("Exception") && found.is_err(), "{row:?}"),
        }
        rows += 1;
    }
    assert_eq!(rows, 176);
}

#[test]
fn addresses_in_the_forms_that_are_not_recorded() {
    let matches = |entry: &str, address: &str| {
        AddressList::parse(entry)
            .unwrap()
            .matches(address.parse().unwrap())
    };
    assert!(
        matches("2001:db8::1-5:*", "2001:db8::3:77")
            && !matches("2001:db8::1-5:*", "2001:db8::6:77")
    );
    assert!(
        matches("2001:db8:0:*", "2001:db8:0:1:2:3:4:5")
            && !matches("2001:db8:0:*", "2001:db8:1::5")
    );
    assert!(matches("10.0.*.5", "10.0.7.5") && !matches("10.0.*.5", "10.0.7.6"));
    assert!(matches("10.1-3.*.5-9", "10.2.0.9") && !matches("10.1-3.*.5-9", "10.2.0.10"));
    assert!(matches("fe80::1-5:7", "fe80::3:7") && !matches("fe80::1-5:7", "fe80::3:8"));
    assert!(matches("fe80::a-ff", "fe80::b0") && !matches("fe80::a-ff", "fe80::9"));
    assert!(matches("::1, 10.0.0.*", "10.0.0.9") && matches("::1, 10.0.0.*", "::1"));
    assert!(matches("10.0.0.{1, 2}", "10.0.0.2") && !matches("10.0.0.{1, 2}", "10.0.0.3"));
    assert!(matches("10.0.0.1", "::ffff:10.0.0.1") && matches("10.0.0.*", "::ffff:10.0.0.1"));
    assert!(matches("fe80:0:0:0:0:0:0:1", "fe80::1") && matches(" * ", "::5"));
    for wrong in [
        "10.0.0.5-1",
        "10.0.0.-5",
        "10.0.0.1-256",
        "*.0.0.1",
        "10.*",
        "10.0.0.0.*",
        "10.x.*.1",
        "{1,2}",
        "10.0.0.{x}",
        "10.0.0{1}",
        "fe80:*:1:2",
        "fe80:::*",
        "fe80::1::*",
        "*:1",
        "1:2:3:4:5:6:7:8:*",
        "fe80::+1-2",
        "-",
        "a-b",
        "::g-*",
    ] {
        assert_eq!(
            AddressList::parse(wrong),
            Err(AddressError(wrong.to_owned())),
            "{wrong}"
        );
    }
    let mut list = AddressList::parse("10.0.0.1").unwrap();
    let before = list.clone();
    assert!(list.add("10.0.0.2,x").is_err());
    assert_eq!(list, before, "a refused entry adds nothing");
}
