//! `plan` and `apply`.

use chancery_api::chancery::set::v1::Problem;
use tonic::{Code, Status};

use crate::testing::{Answer, FakeServer};

#[test]
fn plan_denial_is_a_problem_of_the_file_only_with_the_detail() {
    let problem = Problem {
        field: "set".into(),
        message: "not yours".into(),
        ..Problem::default()
    };
    for (status, is_problem) in [
        (problem.into_status(Code::PermissionDenied), true),
        (Status::permission_denied("set shop is not yours"), false),
    ] {
        let answer = Answer::of_status("/chancery.set.v1.Sets/GetDifferences", &status);
        let outcome = FakeServer::start([answer]).run_with_input("plan -", "set: shop\n");
        assert!(
            outcome.code == 1 && outcome.err.contains("not yours"),
            "{outcome:?}"
        );
        assert_eq!(
            outcome.err.contains("1 problem;"),
            is_problem,
            "{outcome:?}"
        );
    }
}
