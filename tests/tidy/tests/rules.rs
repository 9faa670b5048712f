//! Checks the rules of the project for this clone.

use std::path::Path;
use std::process::Command;

use millrace_tidy as tidy;

fn tree() -> tidy::Tree {
    tidy::Tree::read(root()).expect("the clone is readable")
}

fn root() -> &'static Path {
    let crate_root = Path::new(env!("CARGO_MANIFEST_DIR"));
    crate_root
        .ancestors()
        .nth(2)
        .expect("the crate is two levels down")
}

/// Fails with all violations of a rule, one per line.
#[track_caller]
fn none(broken: Vec<String>) {
    assert!(broken.is_empty(), "\n{}\n", broken.join("\n"));
}

#[test]
fn files_are_short() {
    none(tidy::sources_too_long(&tree()));
}

#[test]
fn lines_are_short() {
    none(tidy::lines_too_long(&tree()));
}

#[test]
fn control_characters_are_escaped() {
    none(tidy::control_characters(&tree()));
}

#[test]
fn functions_are_short() {
    none(tidy::functions_too_long(&tree()));
}

#[test]
fn files_begin_with_what_they_are_for() {
    none(tidy::missing_headers(&tree()));
}

#[test]
fn banned_words_are_absent() {
    none(tidy::banned_words(&tree()));
}

#[test]
fn what_is_simulated_depends_on_its_inputs_alone() {
    none(tidy::chance_and_time(&tree()));
}

#[test]
fn modules_are_named_after_their_files() {
    none(tidy::misplaced_modules(&tree()));
}

#[test]
fn a_module_of_the_operator_uses_only_those_before_it() {
    none(tidy::upward_operator_paths(&tree()));
}

#[test]
fn the_top_level_is_as_agreed() {
    none(tidy::foreign_entries(&tree()));
}

#[test]
fn links_between_pages_lead_somewhere() {
    none(tidy::broken_links(&tree()));
}

#[test]
fn pages_that_sources_name_exist() {
    none(tidy::missing_pages(&tree()));
}

#[test]
fn links_that_released_versions_print_lead_somewhere() {
    none(tidy::broken_released_links(&tree(), &released_links()));
}

#[test]
fn the_index_links_to_every_page() {
    none(tidy::unlisted_pages(&tree(), &released_links()));
}

fn released_links() -> Vec<&'static str> {
    let lines = include_str!("../released-links.txt").lines();
    lines.filter(|line| !line.starts_with('#')).collect()
}

#[test]
fn every_example_is_tested() {
    none(tidy::untested_examples(&tree()));
}

#[test]
fn every_known_bug_has_its_code() {
    none(tidy::mutants_without_code(&tree()));
}

#[test]
fn comments_and_type_names_are_clear() {
    none(tidy::unclear_words(&tree()));
}

#[test]
fn a_folder_of_node_or_cluster_uses_only_those_below_it() {
    none(tidy::upward_paths(&tree()));
}

#[test]
fn public_futures_of_node_and_cluster_are_boxed() {
    none(tidy::unboxed_futures(&tree()));
}

#[test]
fn crates_depend_only_along_the_arrows() {
    let packages = tidy::packages(&cargo_metadata(&["--no-deps", "--offline"])).unwrap();
    none(tidy::forbidden_edges(&packages));
}

#[test]
fn the_plugin_compiles_neither_server_nor_cluster_nor_fronts() {
    let packages = tidy::packages(&cargo_metadata(&["--no-deps", "--offline"])).unwrap();
    none(tidy::serving_crates_of(&packages, "millrace-kubectl"));
    let of_broker = tidy::serving_crates_of(&packages, "millrace");
    for name in ["millrace-server", "millrace-cluster", "millrace-kafka"] {
        assert!(of_broker.iter().any(|it| it == name), "{of_broker:?}");
    }
}

#[test]
fn no_test_is_in_a_target_that_runs_none() {
    let packages = tidy::packages(&cargo_metadata(&["--no-deps", "--offline"])).unwrap();
    none(tidy::skipped_tests(&tree(), root(), &packages));
}

#[test]
fn crates_of_other_projects_have_accepted_licences_and_sources() {
    let metadata = cargo_metadata(&["--locked", "--filter-platform", "host-tuple"]);
    let dependencies = tidy::dependencies(&metadata).unwrap();
    none(tidy::refused_licences(&dependencies));
    none(tidy::foreign_sources(&dependencies));
    none(tidy::several_versions(&dependencies));
}

#[test]
fn subjects_of_commits_are_short_and_in_the_imperative() {
    /// The commit of version 0.1.0. Older subjects have no limit.
    const FIRST_RELEASE: &str = "9c78c3e";
    /// Older subjects may have another form.
    const FORM_SINCE: &str = "af9b536";
    none(tidy::long_subjects(subjects_since(FIRST_RELEASE).lines()));
    none(tidy::unclear_subjects(subjects_since(FORM_SINCE).lines()));
}

/// The subjects of all commits after this one; none in a shallow clone, or without a repository.
fn subjects_since(commit: &str) -> String {
    let log = [
        "log",
        "--no-merges",
        "--format=%s",
        &format!("{commit}..HEAD"),
    ];
    let output = Command::new("git").args(log).current_dir(root()).output();
    let output = output.ok().filter(|output| output.status.success());
    let subjects = output.map_or_else(Vec::new, |output| output.stdout);
    String::from_utf8(subjects).expect("subjects are UTF-8")
}

fn cargo_metadata(arguments: &[&str]) -> String {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(cargo);
    command.args(["metadata", "--format-version", "1"]);
    let output = command
        .args(arguments)
        .current_dir(root())
        .output()
        .expect("cargo can be started");
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{error}");
    String::from_utf8(output.stdout).expect("cargo writes JSON")
}
