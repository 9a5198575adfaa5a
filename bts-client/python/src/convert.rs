//! Converts Python values to fields, templates and durations, and fields to Python values.

use std::ops::RangeInclusive;
use std::time::Duration;

use bts_client::template::Pattern;
use bts_client::tuple::{FieldType, Int};
use bts_client::{Field, Lease, Template, Tuple};
use bts_link::os::budget::check_room;
use pyo3::IntoPyObjectExt;
use pyo3::exceptions::{PyOverflowError, PyTypeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::{PyBool, PyBytes, PyEllipsis, PyFloat, PyInt, PyString, PyType};

/// A field, which Python sees as an int, float, bool, str or bytes.
pub(crate) struct Value(pub(crate) Field);

/// One field of a template: a value, a type, or `...`.
pub(crate) struct Condition(Pattern);

/// A duration, which Python gives in seconds.
pub(crate) struct Seconds(pub(crate) Duration);

/// The TTL of a tuple or key, in seconds.
pub(crate) struct Ttl(pub(crate) Duration);

/// The TTL of a lease, in seconds.
pub(crate) struct LeaseTtl(pub(crate) Duration);

/// The TTL of a worker's claims, in seconds.
pub(crate) struct ClaimTtl(pub(crate) Duration);

/// Keeps deadlines from overflowing.
const SECONDS_MAX: f64 = 1e9;

pub(crate) fn tuple(values: Vec<Value>) -> Tuple {
    Tuple(values.into_iter().map(|value| value.0).collect())
}

pub(crate) fn fields(tuple: Tuple) -> Vec<Value> {
    tuple.0.into_iter().map(Value).collect()
}

pub(crate) fn template(conditions: Vec<Condition>) -> Template {
    conditions
        .into_iter()
        .map(|condition| condition.0)
        .collect()
}

impl FromPyObject<'_, '_> for Value {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        // Reject subclasses, because they would be read back as their base type.
        Ok(Self(if let Ok(flag) = object.cast_exact::<PyBool>() {
            Field::Bool(flag.is_true())
        } else if let Ok(text) = object.cast_exact::<PyString>() {
            let text = text.to_cow()?;
            check_room(text.len(), 1)?;
            Field::Text(text.into())
        } else if let Ok(bytes) = object.cast_exact::<PyBytes>() {
            check_room(bytes.as_bytes().len(), 1)?;
            Field::Bytes(bytes.as_bytes().into())
        } else if let Ok(number) = object.cast_exact::<PyFloat>() {
            number.value().into()
        } else if object.is_exact_instance_of::<PyInt>() {
            let number = object.extract().unwrap_or(i128::MAX);
            Field::Int(
                Int::try_from(number)
                    .map_err(|error| PyOverflowError::new_err(error.to_string()))?,
            )
        } else {
            let name = object.get_type().fully_qualified_name()?;
            return Err(PyTypeError::new_err(format!(
                "a field must be exactly an int, float, bool, str or bytes, not {name}: convert it to one of them, for example with json.dumps"
            )));
        }))
    }
}

impl<'py> IntoPyObject<'py> for Value {
    type Target = PyAny;
    type Output = Bound<'py, PyAny>;
    type Error = PyErr;

    fn into_pyobject(self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        match self.0 {
            Field::Int(number) => i128::from(number).into_bound_py_any(py),
            Field::Float(number) => f64::from(number).into_bound_py_any(py),
            Field::Bool(flag) => flag.into_bound_py_any(py),
            Field::Text(text) => text.into_bound_py_any(py),
            Field::Bytes(bytes) => Ok(PyBytes::new(py, &bytes).into_any()),
        }
    }
}

/// The field of a template that matches each `str` that begins with `text`.
///
/// A template may have one prefix, of at most 256 bytes.
#[pyclass(frozen, eq, hash, module = "bts")]
#[derive(PartialEq, Hash)]
pub(crate) struct Prefix {
    #[pyo3(get)]
    text: String,
}

#[pymethods]
impl Prefix {
    #[new]
    fn new(text: String) -> Self {
        Self { text }
    }

    fn __repr__(&self, py: Python<'_>) -> PyResult<String> {
        Ok(format!("Prefix({})", PyString::new(py, &self.text).repr()?))
    }

    fn __getnewargs__(&self) -> (&str,) {
        (&self.text,)
    }
}

impl FromPyObject<'_, '_> for Condition {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        let py = object.py();
        let types = [
            (py.get_type::<PyInt>(), FieldType::Int),
            (py.get_type::<PyFloat>(), FieldType::Float),
            (py.get_type::<PyBool>(), FieldType::Bool),
            (py.get_type::<PyString>(), FieldType::Text),
            (py.get_type::<PyBytes>(), FieldType::Bytes),
        ];
        if let Some((_, field_type)) = types.iter().find(|(class, _)| object.is(class)) {
            Ok(Self(Pattern::Typed(*field_type)))
        } else if object.is_instance_of::<PyEllipsis>() {
            Ok(Self(Pattern::Any))
        } else if object.is_instance_of::<PyType>() || object.is_none() {
            Err(PyTypeError::new_err(format!(
                "{} cannot be in a template: use a value, one of the types int, float, bool, str and bytes, or ... for anything",
                object.repr()?
            )))
        } else if let Ok(prefix) = object.cast::<Prefix>() {
            Ok(Self(Pattern::Prefix(prefix.get().text.clone())))
        } else {
            Ok(Self(Pattern::Exact(object.extract::<Value>()?.0)))
        }
    }
}

impl FromPyObject<'_, '_> for Seconds {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        seconds(object, "a time", 0.0..=SECONDS_MAX).map(Self)
    }
}

impl FromPyObject<'_, '_> for Ttl {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        // Replicas count whole milliseconds.
        seconds(object, "ttl", 0.001..=SECONDS_MAX).map(Self)
    }
}

impl FromPyObject<'_, '_> for LeaseTtl {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        lease_ttl(object, "lease").map(Self)
    }
}

impl FromPyObject<'_, '_> for ClaimTtl {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        lease_ttl(object, "claim_ttl").map(Self)
    }
}

fn lease_ttl(object: Borrowed<'_, '_, PyAny>, name: &str) -> PyResult<Duration> {
    let range = Lease::TTL_MIN.as_secs_f64()..=Lease::TTL_MAX.as_secs_f64();
    seconds(object, name, range)
}

fn seconds(
    object: Borrowed<'_, '_, PyAny>,
    name: &str,
    range: RangeInclusive<f64>,
) -> PyResult<Duration> {
    let seconds: f64 = object.extract()?;
    if range.contains(&seconds) {
        Ok(Duration::from_secs_f64(seconds))
    } else {
        Err(PyValueError::new_err(format!(
            "{name} must be between {} and {} seconds, not {seconds}",
            range.start(),
            range.end()
        )))
    }
}
